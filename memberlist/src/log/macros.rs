//! The macros for log lines. All lines have the target `memberlist`, so one filter selects them.

macro_rules! log_error { ($($line:tt)*) => { ::tracing::error!(target: "memberlist", $($line)*) } }
macro_rules! log_warn { ($($line:tt)*) => { ::tracing::warn!(target: "memberlist", $($line)*) } }
macro_rules! log_info { ($($line:tt)*) => { ::tracing::info!(target: "memberlist", $($line)*) } }
macro_rules! log_debug { ($($line:tt)*) => { ::tracing::debug!(target: "memberlist", $($line)*) } }

// `warn` is also an attribute, so the macro needs another name where it is defined.
pub(crate) use {log_debug as debug, log_error as error, log_info as info, log_warn as warn};
