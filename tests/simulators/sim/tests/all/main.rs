//! Runs a small part of what the simulator can do. `cargo run --release -p sim` does the rest.

mod crash_matrix;
mod large_cluster;
mod seeds;
