//! The measurements of the slices.
//!
//! | slice | order of the runs |
//! |---|---|
//! | `distance`, `regions`, `lan`, `quic` | all side by side, 4 s apart; one burst of calls at a time |
//! | `calls`, `life-cycle`, `join` | one after the other, and the libraries alternate |
//! | `idle` | three rounds; in each, the libraries join one after the other, and then idle side by side |
//! | `simulation`, `transports` | one after the other |
//! | `partition` | all side by side |
//! | `small-state` | side by side, 8 s apart; chitchat at 100 ms follows the others |
//! | `large-state` | side by side, 20 s apart |
//! | `packet` | nine rounds, and the libraries alternate |

mod calls;
mod clusters;
mod encrypted;
mod simulation;
mod state;
mod transports;

use std::process::{Command, Stdio};
use std::thread::ScopedJoinHandle;

pub use self::simulation::print_simulation;
use super::figure::{Column, Figure};
use super::results::{Results, Slice};
use crate::cluster::network::Network;
use crate::cluster::programs::{Library, Programs};
use crate::packets::Round;

/// Builds all programs that the slices start.
///
/// # Errors
/// Fails if a toolchain is missing, or a build fails.
pub fn build_programs() -> Result<(), String> {
    let programs = Programs::of_this_workspace();
    for library in [Library::Go, Library::Al8n, Library::Kinship] {
        programs.build(library)?;
    }
    programs.member_state()?;
    programs.relay()?;
    calls::Binaries::build()?;
    transports::build()
}

/// Measures a slice with the settings of `results`, and adds its figures there.
pub(super) fn run(slice: Slice, results: &mut Results) -> Result<(), String> {
    match slice {
        Slice::Distance => encrypted::measure(Network::Wan, results),
        Slice::Regions => encrypted::regions(results),
        Slice::Lan => encrypted::measure(Network::Lan, results),
        Slice::Quic => encrypted::quic(results),
        Slice::Calls => calls::measure(results),
        Slice::LifeCycle => clusters::life_cycle(results),
        Slice::Idle => clusters::idle(results),
        Slice::Join => clusters::joins(results),
        Slice::Simulation => simulation::measure(results),
        Slice::Partition => clusters::partition(results),
        Slice::SmallState => state::small(results),
        Slice::LargeState => state::large(results),
        Slice::Transports => transports::measure(results),
        Slice::Packet => packet(results),
    }
}

fn packet(results: &mut Results) -> Result<(), String> {
    let build = || Programs::of_this_workspace().build(Library::Al8n);
    let peer = (!results.settings.is_trial).then(build).transpose()?;
    for _ in 0..results.settings.packet_rounds {
        let round = Round::measure(peer.as_ref())?;
        results.add(Column::Ours, None, [(Figure::ReplayCost, Some(round.replay_cost))]);
        for (column, times) in [(Column::Ours, Some(round.ours)), (Column::Al8n, round.theirs)] {
            let Some(times) = times else { continue };
            let values = [
                (Figure::PacketMessages, Some(times.messages as f64)),
                (Figure::PacketBytes, Some(times.bytes as f64)),
                (Figure::Seal, Some(times.seal_ns / 1e9)),
                (Figure::Open, Some(times.open_ns / 1e9)),
            ];
            results.add(column, None, values);
        }
    }
    Ok(())
}

/// Runs a program to its end, and returns its standard output.
fn output_of(command: &mut Command) -> Result<String, String> {
    let name = command.get_program().to_string_lossy().into_owned();
    let output = command.stderr(Stdio::inherit()).output();
    let output = output.map_err(|error| format!("cannot start {name}: {error}"))?;
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        Err(format!("{name} failed ({})", output.status))
    }
}

/// Waits for threads, and returns their results in order.
fn join_all<T>(threads: Vec<ScopedJoinHandle<'_, Result<T, String>>>) -> Result<Vec<T>, String> {
    let ended = threads.into_iter().map(ScopedJoinHandle::join);
    ended.map(|result| result.unwrap_or_else(|_| Err("a thread has panicked".into()))).collect()
}
