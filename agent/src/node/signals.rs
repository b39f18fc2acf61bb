//! The signals that stop the agent.

use std::io;
use std::time::{Duration, Instant};

#[cfg(unix)]
use tokio::signal::unix::{Signal, SignalKind, signal};
#[cfg(windows)]
use tokio::signal::windows;

/// One request can arrive several times, for example from a supervisor that signals the process
/// group and from a start script that forwards its own signal.
const SAME_REQUEST: Duration = Duration::from_secs(1);

impl Signals {
    /// Waits for a signal that cuts the stop short. Call this when the stop begins.
    pub(crate) async fn again(&mut self) {
        let began = Instant::now();
        loop {
            self.next_urgent().await;
            if began.elapsed() >= SAME_REQUEST {
                return;
            }
        }
    }
}

#[cfg(unix)]
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    /// `None` if the process was started with SIGHUP ignored, as `nohup` does.
    hangup: Option<Signal>,
}

#[cfg(unix)]
impl Signals {
    /// Handles the signals from now on, so that they do not end the process by themselves.
    pub(crate) fn listen() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: if ignores_hangup() { None } else { Some(signal(SignalKind::hangup())?) },
        })
    }

    /// Returns the name of the next signal.
    pub(crate) async fn next(&mut self) -> &'static str {
        let Self { interrupt, terminate, hangup } = self;
        let hung_up = async {
            match hangup {
                Some(hangup) => hangup.recv().await,
                None => None,
            }
        };
        tokio::select! {
            Some(()) = interrupt.recv() => "SIGINT",
            Some(()) = terminate.recv() => "SIGTERM",
            Some(()) = hung_up => "SIGHUP",
            else => std::future::pending().await,
        }
    }

    /// Skips SIGHUP, because a terminal that closes can send it several times.
    async fn next_urgent(&mut self) {
        while self.next().await == "SIGHUP" {}
    }
}

/// Returns whether the process was started with SIGHUP ignored. The system call for this question
/// needs `unsafe` code.
#[cfg(unix)]
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    match ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()) {
        // Signal 1 is the lowest bit.
        Some(mask) => mask & 1 == 1,
        None => child_survives_hangup(),
    }
}

/// Lets a shell send SIGHUP to itself. A child process inherits the ignored signals, so this works
/// without `/proc`.
#[cfg(unix)]
fn child_survives_hangup() -> bool {
    let shell = std::process::Command::new("/bin/sh").args(["-c", "kill -s HUP $$"]).output();
    shell.is_ok_and(|shell| shell.status.success())
}

#[cfg(windows)]
pub(crate) struct Signals {
    ctrl_c: windows::CtrlC,
    ctrl_break: windows::CtrlBreak,
    close: windows::CtrlClose,
    shutdown: windows::CtrlShutdown,
}

#[cfg(windows)]
impl Signals {
    /// Handles the console events from now on. After a close or a shutdown, Windows still ends the
    /// process within seconds.
    pub(crate) fn listen() -> io::Result<Self> {
        Ok(Self {
            ctrl_c: windows::ctrl_c()?,
            ctrl_break: windows::ctrl_break()?,
            close: windows::ctrl_close()?,
            shutdown: windows::ctrl_shutdown()?,
        })
    }

    /// Returns the name of the next event.
    pub(crate) async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.ctrl_c.recv() => "Ctrl-C",
            _ = self.ctrl_break.recv() => "Ctrl-Break",
            _ = self.close.recv() => "CTRL_CLOSE_EVENT",
            _ = self.shutdown.recv() => "CTRL_SHUTDOWN_EVENT",
        }
    }

    /// Skips a close or a shutdown, which lets the leave continue.
    async fn next_urgent(&mut self) {
        tokio::select! {
            _ = self.ctrl_c.recv() => {}
            _ = self.ctrl_break.recv() => {}
        }
    }
}
