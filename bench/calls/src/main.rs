//! Measures one cell of the `calls` slice: the CPU time of an operation, summed over both ends.
//!
//! Each cell needs a fresh process, because freeing a large message raises the allocator's
//! thresholds, which hides the page faults of smaller messages.

mod limit;
mod nodes;
mod workload;

use std::num::NonZero;

use clap::{Parser, ValueEnum};
use memberlist_bench_fleet::payload::Corpus;
use tokio::runtime;

use crate::nodes::Transport;
use crate::workload::Workload;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Prints the CPU time of one operation in microseconds, with a 16-byte key on loopback
#[derive(Debug, Parser)]
struct Args {
    operation: Operation,
    /// The size of each payload
    bytes: NonZero<usize>,
    /// The number of timed operations. A tenth as many run first, as a warm-up
    count: NonZero<usize>,
    #[arg(long, default_value = "net")]
    transport: Transport,
    /// Use a bare TCP socket with ring's AES-128-GCM instead of the library
    #[arg(long, conflicts_with = "transport")]
    limit: bool,
    #[arg(long, default_value = "random")]
    data: Data,
    /// The number of worker threads. 1 selects the current-thread runtime
    #[arg(long, default_value = "1")]
    threads: NonZero<usize>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Operation {
    /// A reliable message and its receipt
    Message,
    /// A request whose response echoes the payload
    Request,
    /// A change of member state among 10 members, per reader
    State,
    /// A broadcast among 20 members, per member
    Broadcast,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Data {
    Random,
    Json,
}

async fn measure(args: Args) -> Result<f64> {
    let bytes = args.bytes.get();
    let corpus = match args.data {
        Data::Random => Corpus::random(bytes),
        Data::Json => Corpus::json(bytes),
    };
    let workload = Workload { corpus, bytes, count: args.count.get() };

    match args.operation {
        Operation::Message if args.limit => limit::round_trips(workload, 1).await,
        Operation::Request if args.limit => limit::round_trips(workload, bytes).await,
        Operation::State | Operation::Broadcast if args.limit => {
            Err("--limit supports only messages and requests".into())
        }
        Operation::Message => nodes::messages(workload, args.transport).await,
        Operation::Request => nodes::requests(workload, args.transport).await,
        Operation::State => nodes::state_changes(workload, args.transport).await,
        Operation::Broadcast => nodes::broadcasts(workload, args.transport).await,
    }
}

#[allow(clippy::print_stdout, reason = "the figure is the program's output")]
fn main() -> Result<()> {
    let args = Args::parse();
    let runtime = match args.threads.get() {
        1 => runtime::Builder::new_current_thread().enable_all().build()?,
        threads => {
            runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build()?
        }
    };

    // Without `spawn`, the caller would run on an extra thread next to the workers.
    let seconds = runtime.block_on(runtime.spawn(measure(args)))??;
    println!("{:.3}", seconds * 1e6);
    Ok(())
}
