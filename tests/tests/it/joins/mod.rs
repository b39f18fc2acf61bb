//! How nodes find their cluster: seeds, DNS, join bursts and merges.

mod burst;
mod leaves;
mod left_seeds;
mod meta;
mod other_transports;
mod seeds;
mod splits;
