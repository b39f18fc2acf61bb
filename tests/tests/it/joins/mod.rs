//! How nodes find their cluster: seeds, DNS, join bursts and merges.

mod basics;
mod burst;
mod decisions;
mod graceful_leaves;
mod large_states;
mod leaves;
mod left_seeds;
mod meta;
mod other_transports;
mod rejections;
mod seeds;
mod slow_seeds;
mod splits;
mod unresolved_seeds;
