//! Runnable examples; see the files next to `Cargo.toml`.
