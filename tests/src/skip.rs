//! Tests that `cargo test` runs by default, but that need more than Rust and a C compiler.
//!
//! Such a test passes where it cannot run, and reports the skip. `.ci/run` fails at each report. A
//! test with `#[ignore]` runs only on request, so it fails instead.

use std::io::Write;
use std::net::{Ipv6Addr, UdpSocket};

/// Reports that the running test is skipped. `need` is the name for `CI_ALLOW_SKIP`.
pub fn report(need: &str) {
    let line = format!("SKIPPED {need}: {}\n", std::thread::current().name().unwrap_or_default());
    // The test harness would capture `eprintln!`.
    std::io::stderr().write_all(line.as_bytes()).unwrap();
}

/// Returns whether this machine has the address `::1`, and reports a skip otherwise.
pub fn has_ipv6() -> bool {
    UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).inspect_err(|_| report("ipv6")).is_ok()
}
