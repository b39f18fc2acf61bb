//! Standard input, as lines.
//!
//! A separate thread reads it, because a blocked read cannot be cancelled and must not delay the
//! exit of the process. The thread reads the next line when the agent has taken the previous one.
//! While the agent is in the background of a terminal, it has no input.

use std::io::{self, BufRead, IsTerminal};
use std::thread;
use std::time::Duration;

use tokio::sync::mpsc;

use crate::commands::state::STATE;

/// The maximum length of a line in bytes, without the line break.
const MAX_LINE_BYTES: usize = 64 * 1024;
/// The same for a `state` command. A value may have 64 KiB and a batch 1 MiB, and JSON escapes make
/// them longer.
pub(crate) const MAX_STATE_LINE_BYTES: usize = 2 << 20;

/// The interval between two attempts to read while the agent is in the background.
const BACKGROUND_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// A line of the input.
#[derive(Debug)]
pub(crate) enum Line {
    Text(String),
    NotUtf8,
    /// The line has more than `limit` bytes and was skipped.
    TooLong {
        limit: usize,
    },
    /// A control client stopped sending in the middle of its command.
    #[cfg(unix)]
    Unfinished,
}

impl Line {
    /// Checks a line without its line feed. `is_cut` marks a line whose end is missing.
    pub(crate) fn new(line: Vec<u8>, is_cut: bool) -> Self {
        let mut words = line.split(|byte| byte.is_ascii_whitespace() || b"[\"".contains(byte));
        let is_state = words.find(|word| !word.is_empty()) == Some(STATE.as_bytes());
        let limit = if is_state { MAX_STATE_LINE_BYTES } else { MAX_LINE_BYTES };
        if is_cut || line.len() > limit {
            return Self::TooLong { limit };
        }
        String::from_utf8(line).map_or(Self::NotUtf8, Self::Text)
    }
}

/// Starts the thread. The channel closes at the end of the input.
pub(crate) fn start() -> mpsc::Receiver<Line> {
    let (sender, receiver) = mpsc::channel(1);
    let read = move || {
        let_reads_fail_in_background();
        let mut input = io::stdin().lock();
        while let Ok(Some(line)) = next_line(&mut input) {
            if sender.blocking_send(line).is_err() {
                return;
            }
        }
    };
    // If the thread cannot start, the channel closes, as at the end of the input.
    let _ = thread::Builder::new().name("input".to_owned()).spawn(read);
    receiver
}

/// Blocks SIGTTIN in this thread.
///
/// The system sends this signal to a background process that reads from its terminal, and it stops
/// the process. If the reading thread blocks the signal, the read fails instead.
#[cfg(unix)]
fn let_reads_fail_in_background() {
    use nix::sys::signal::{SigSet, Signal};

    // After an error, the signal stops the process as usual.
    let _ = SigSet::from_iter([Signal::SIGTTIN]).thread_block();
}

#[cfg(unix)]
fn is_in_background(error: &io::Error) -> bool {
    error.raw_os_error() == Some(nix::errno::Errno::EIO as i32) && io::stdin().is_terminal()
}

#[cfg(not(unix))]
fn let_reads_fail_in_background() {}

#[cfg(not(unix))]
fn is_in_background(_: &io::Error) -> bool {
    false
}

fn next_line(input: &mut impl BufRead) -> io::Result<Option<Line>> {
    let mut line = Vec::new();
    let mut too_long = false;
    let mut any = false;
    loop {
        let buffer = match input.fill_buf() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) if is_in_background(&error) => {
                thread::sleep(BACKGROUND_RETRY_INTERVAL);
                continue;
            }
            buffer => buffer?,
        };
        if buffer.is_empty() && !any {
            return Ok(None);
        }
        any = true;
        let end = buffer.iter().position(|byte| *byte == b'\n');
        let part = &buffer[..end.unwrap_or(buffer.len())];
        too_long |= line.len() + part.len() > MAX_STATE_LINE_BYTES;
        if !too_long {
            line.extend_from_slice(part);
        }
        let at_end = end.is_some() || buffer.is_empty();
        let used = part.len() + usize::from(end.is_some());
        input.consume(used);
        if at_end {
            break;
        }
    }
    if line.last() == Some(&b'\r') {
        line.pop();
    }
    Ok(Some(Line::new(line, too_long)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The reported limit depends on the line's first word, so it shows whether that was stored.
    #[test]
    fn the_end_of_an_overlong_line_is_skipped_without_being_stored() {
        let text = format!("{}state get\nmembers\r\n", " ".repeat(MAX_STATE_LINE_BYTES));
        let mut input = io::BufReader::new(text.as_bytes());

        let first = next_line(&mut input).unwrap();
        assert!(matches!(first, Some(Line::TooLong { limit: MAX_LINE_BYTES })), "{first:?}");
        let second = next_line(&mut input).unwrap();
        assert!(matches!(&second, Some(Line::Text(text)) if text == "members"), "{second:?}");
    }
}
