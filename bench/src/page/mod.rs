//! Measures everything on `docs/PERFORMANCE.md` in one run, and returns the page and its plot.

use std::process::{Command, Stdio};

use crate::cluster::programs::Library::{self, Al8n, Bare, Go, Kinship, Net, Quic, Tcp};
use crate::cluster::report::{Machine, Report};
use crate::cluster::scenario::{Part, Scenario};
use crate::cluster::{Plan, plot};

/// The name of the plot's file, which is in the directory of the page.
pub const PLOT_FILE: &str = "performance.svg";

/// The measurements of each library for one gossip packet.
const PACKET_ROUNDS: u16 = 10;

/// The page and its plot.
#[derive(Debug)]
pub struct Page {
    /// The page in Markdown.
    pub markdown: String,
    /// The plot in SVG.
    pub plot: String,
}

/// Runs all measurements. This takes about 20 minutes.
///
/// # Errors
/// Fails if a library cannot be built, or if the limits of the host are too low.
pub fn measure() -> Result<Page, String> {
    let life_cycle = [Part::Idle, Part::Broadcast, Part::Kill, Part::Leave, Part::Restart];
    let libraries =
        run(plan(&[Net, Tcp, Quic, Go, Al8n, Kinship, Bare], &[200], 3, &life_cycle, 30))?;
    let joins = run(plan(&[Net, Go, Al8n, Kinship], &[50, 500, 1000], 1, &[], 60))?;
    let partition = run(plan(&[Net, Go], &[50], 1, &[Part::Partition], 90))?;
    let packets = crate::packets::compare(PACKET_ROUNDS)?;
    let transports = transports()?;

    let Machine { processor, cores, kernel, commit, rustc, go } = &libraries.machine;
    let peers = libraries.versions.iter().filter(|(library, _)| library.is_peer());
    let peers: Vec<String> =
        peers.map(|(library, version)| format!("- `{library}`: {version}")).collect();
    let markdown = format!(
        "# Performance

`cargo run --release -p memberlist-bench -- page` writes this page from one run. Times differ between hosts and from
hour to hour, so compare only figures of one table. [bench/README.md](../bench/README.md) describes the measurements.
The [simulator's results](simulation/README.md) cover thousands of nodes.

The run used commit {commit} on {cores} cores of {processor}, with Linux {kernel}, {rustc} and {go}.

- `net`, `tcp`, `quic`: this library over UDP and TCP, over TCP with TLS, and over QUIC
{peers}
- `bare`: one ping and one answer a second without a library, the lowest possible cost

All nodes run in one process, with LAN settings and without keys. Less is better. In the last column, a figure above 1
means that another library wins. `never` means that the time limit was reached.

## Life cycle of a cluster

Three runs, with a limit of 30 s for each part. The idle figures cover 15 s, starting 5 s after the join. At that time,
nodes still exchange their whole states once and open idle streams. A killed process is found after `crash_window`. The
loss of a host takes [longer](../memberlist/src/guide/failures.md).
{libraries}
## Mass join

All nodes join one seed at once. One run, with a limit of 60 s.

![Time and memory of a mass join, by the number of nodes]({PLOT_FILE})
{joins}
## Partition

A third of the nodes is cut off for 15 s. A victim is a node that its own side declares dead. One run, with a limit of 90 s.
{partition}
## One gossip packet

{packets}
## Transports

Both ends run in one process on the loopback interface. Rates vary by a factor of two between runs. `go` is `SendReliable`.

```text
{transports}```
",
        peers = peers.join("\n"),
        libraries = libraries.figures(),
        joins = joins.figures(),
        partition = partition.figures(),
    );
    Ok(Page { markdown, plot: plot::draw(&joins)? })
}

fn plan(libraries: &[Library], nodes: &[usize], runs: u64, parts: &[Part], limit_s: u64) -> Plan {
    let scenario = Scenario {
        parts: parts.to_vec(),
        in_flight: 16,
        limit_s,
        settle_s: if parts.is_empty() { 0 } else { 5 },
        idle_s: 15,
        broadcast_bytes: 1024,
        killed: None,
        loss_percent: 0,
        processes: 1,
    };
    Plan {
        libraries: libraries.to_vec(),
        nodes: nodes.to_vec(),
        encrypted: vec![false],
        runs,
        seed: 1,
        crash_window_ms: None,
        scenario,
    }
}

/// Runs a comparison that must have all its libraries.
fn run(plan: Plan) -> Result<Report, String> {
    let report = plan.run(|_| Ok(()))?;
    match report.absent.first_key_value() {
        Some((library, reason)) => Err(format!("{library} was not measured: {reason}")),
        None => Ok(report),
    }
}

/// Returns the output of the benchmark `transports`.
fn transports() -> Result<String, String> {
    let output = Command::new(env!("CARGO"))
        .args(["bench", "--quiet", "-p", "memberlist-bench", "--bench", "transports"])
        .args(["--", "memory", "ping", "bulk", "packets", "messages"])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .stderr(Stdio::inherit())
        .output()
        .map_err(|error| format!("cannot start cargo: {error}"))?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(format!("the benchmark `transports` failed: {}", output.status)),
    }
}
