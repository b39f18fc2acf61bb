//! The agent when its standard output is closed.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Child, ChildStderr, Command, Stdio};
use std::time::Duration;

use memberlist_tests::process::wait_for_end;
use memberlist_tests::program::program;

pub(crate) fn log_of(child: &mut Child) -> BufReader<ChildStderr> {
    BufReader::new(child.stderr.take().unwrap())
}

#[test]
fn a_closed_output_stops_the_agent_with_a_reason() {
    let mut child = Command::new(program())
        .args(["--name", "a", "--bind", "127.0.0.1:0", "--preset", "local"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut output = BufReader::new(child.stdout.take().unwrap());
    output.read_line(&mut String::new()).unwrap();
    drop(output);
    let mut input = child.stdin.take().unwrap();
    // A process that another test starts holds the pipe until its `exec`. So the first answer may still be written.
    std::thread::spawn(move || {
        while input.write_all(b"members\n").is_ok() {
            std::thread::sleep(Duration::from_millis(50));
        }
    });
    assert_eq!(wait_for_end(&mut child).code(), Some(0));
    let mut reported = String::new();
    log_of(&mut child).read_to_string(&mut reported).unwrap();
    assert!(reported.contains("standard output is closed"), "{reported}");
    assert_eq!(reported.lines().count(), 1, "{reported}");
}
