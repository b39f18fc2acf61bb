//! Measures the parts of a node separately: codec, layers, state machine, member table, queue,
//! published view, driver.
//!
//! Name a group to run only that:
//! `cargo bench -p memberlist-bench --features micro --bench micro -- table`.
#![allow(missing_docs)]

mod codec;
mod layers;
mod machine;
mod node;
mod support;
mod table;

use std::time::Duration;

use criterion::{Criterion, criterion_group, criterion_main};

fn settings() -> Criterion {
    Criterion::default()
        .warm_up_time(Duration::from_millis(300))
        .measurement_time(Duration::from_secs(2))
        .sample_size(30)
}

criterion_group! {
    name = benches;
    config = settings();
    targets = codec::packets, codec::push_pulls, layers::layers, machine::packets,
        machine::broadcast_queue, table::lookups, table::merges, node::published_view,
        node::round_trip
}
criterion_main!(benches);
