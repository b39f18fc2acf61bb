//! Keeps connections for packets from using up the file descriptors of the process.

use std::io;
use std::time::Duration;

/// The time in which the task of an evicted connection releases its descriptor.
pub(crate) const EVICTION_TIME: Duration = Duration::from_millis(1);

/// Returns the number of connections that the limit of descriptors allows. The other half stays free for streams,
/// handshakes and the application.
pub(crate) fn max_connections() -> usize {
    #[cfg(unix)]
    if let Some(limit) = rustix::process::getrlimit(rustix::process::Resource::Nofile).current {
        return usize::try_from(limit / 2).unwrap_or(usize::MAX).max(2);
    }
    usize::MAX
}

pub(crate) fn is_exhausted(error: &io::Error) -> bool {
    #[cfg(unix)]
    let codes = [rustix::io::Errno::MFILE, rustix::io::Errno::NFILE].map(|it| it.raw_os_error());
    // WSAEMFILE
    #[cfg(not(unix))]
    let codes = [10024];
    error.raw_os_error().is_some_and(|code| codes.contains(&code))
}
