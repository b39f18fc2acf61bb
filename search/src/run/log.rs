//! Passes the nodes' warnings to the checks, and prints their whole log on request.

use std::cell::RefCell;
use std::io;
use std::rc::{Rc, Weak};

use tracing::Level;
use tracing::subscriber::DefaultGuard;

use crate::check::{World, daily};
use crate::world::Detail;

/// The in-memory network ends the tasks of quinn with this error, where a real process would exit.
const END_OF_PROCESS: &str = "ERROR I/O error: the transport is closed";

thread_local! {
    /// A subscriber must be `Send`, so it cannot hold the world itself.
    static WORLD: RefCell<Weak<World>> = const { RefCell::new(Weak::new()) };
}

/// Captures the log of this thread until the guard is dropped.
pub(super) fn capture(world: &Rc<World>, printed: Detail) -> DefaultGuard {
    WORLD.set(Rc::downgrade(world));
    let level = if printed == Detail::Log { Level::DEBUG } else { Level::WARN };
    let format = tracing_subscriber::fmt().without_time().with_target(false).with_ansi(false);
    let filter = format!("warn,memberlist={level}");
    tracing::subscriber::set_default(format.with_env_filter(filter).with_writer(|| Line).finish())
}

/// Receives one line in each write.
struct Line;

impl io::Write for Line {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(world) = WORLD.with_borrow(Weak::upgrade) else { return Ok(bytes.len()) };
        let line = String::from_utf8_lossy(bytes);
        let line = line.trim();

        world.print_log_line(line);
        let is_warning = line.starts_with("WARN") || line.starts_with("ERROR");
        if is_warning && line != END_OF_PROCESS {
            daily::note_warning(&world, line);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
