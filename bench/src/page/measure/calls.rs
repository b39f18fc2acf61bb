//! The CPU time of single operations. Each cell runs in a fresh process, for the reason given in
//! `bench/calls/src/main.rs`.

use std::path::PathBuf;
use std::process::Command;

use super::output_of;
use crate::cluster::programs::{Cipher, Library, Programs};
use crate::page::figure::{Column, Figure};
use crate::page::log;
use crate::page::results::Results;
use crate::page::settings::RUNS;

/// Each row's figure, operation, payload size and number of timed operations.
///
/// Go opens a connection per message. Above about 14,000 messages, Linux would take longer to find
/// a free port, and we would measure that instead.
const ROWS: [(Figure, &str, usize, usize); 7] = [
    (Figure::Message64B, "message", 64, 10_000),
    (Figure::Message64KiB, "message", 64 << 10, 2000),
    (Figure::Message4MiB, "message", 4 << 20, 50),
    (Figure::Request64B, "request", 64, 10_000),
    (Figure::Request64KiB, "request", 64 << 10, 2000),
    (Figure::Request4MiB, "request", 4 << 20, 50),
    (Figure::StateChange4KiB, "state", 4 << 10, 100),
];

/// A trial runs this many times fewer operations.
const TRIAL_DIVISOR: usize = 50;

pub(super) struct Binaries {
    aws_lc_rs: PathBuf,
    aes_gcm: PathBuf,
    go: PathBuf,
}

impl Binaries {
    pub(super) fn build() -> Result<Self, String> {
        let programs = Programs::of_this_workspace();
        Ok(Self {
            aws_lc_rs: programs.calls(Cipher::AwsLcRs)?,
            aes_gcm: programs.calls(Cipher::AesGcm)?,
            go: programs.build(Library::Go)?.path,
        })
    }

    /// Returns the columns that support an operation, each with a command that still needs the
    /// payload size and the count.
    fn commands(&self, operation: &str) -> Vec<(Column, Command)> {
        let rust = |path, flag| {
            let mut command = Command::new(path);
            command.args([flag, operation]);
            command
        };
        let mut commands = vec![
            (Column::Net, rust(&self.aws_lc_rs, "--transport=net")),
            (Column::Tls, rust(&self.aws_lc_rs, "--transport=tls")),
            (Column::Quic, rust(&self.aws_lc_rs, "--transport=quic")),
        ];
        if operation != "state" {
            commands.push((Column::NetAesGcm, rust(&self.aes_gcm, "--transport=net")));
            commands.push((Column::Limit, rust(&self.aws_lc_rs, "--limit")));
        }
        if operation == "message" {
            let mut go = Command::new(&self.go);
            go.arg("--calls").env("GOMAXPROCS", "1");
            commands.push((Column::Go, go));
        }
        commands
    }
}

pub(super) fn measure(results: &mut Results) -> Result<(), String> {
    let binaries = Binaries::build()?;
    let divisor = if results.settings.is_trial { TRIAL_DIVISOR } else { 1 };
    for run in 1..=RUNS {
        for (figure, operation, bytes, count) in ROWS {
            for (column, mut command) in binaries.commands(operation) {
                command.args([bytes, count.div_ceil(divisor)].map(|it| it.to_string()));
                let output = output_of(&mut command)?;
                let micros: f64 =
                    output.trim().parse().map_err(|error| format!("{error}: {output}"))?;
                results.add(column, None, [(figure, Some(micros / 1e6))]);
            }
        }
        log(&format!("calls: run {run} of {RUNS} has ended"));
    }
    Ok(())
}
