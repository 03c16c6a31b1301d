//! What the end-to-end tests share: clusters of real processes, and clients that check them.

pub mod browser;
pub mod checked_load;
pub mod dhtctl_commands;
pub mod http_client;
pub mod openapi;
pub mod other_store;
pub mod playground;
mod ports;
mod server;
pub mod status;
pub mod storage_node;

/// For tests in which the number of partitions doesn't matter. The usual 256 keep a debug build busy.
pub const FEW_PARTITIONS: &[(&str, &str)] = &[("DHT_PARTITIONS", "16")];

/// Whether to use more time and more data: `RINGLEADER_LONG_TESTS=1`.
pub fn is_long_run() -> bool {
    std::env::var_os("RINGLEADER_LONG_TESTS").is_some()
}

/// The arguments of a benchmark, without the one that Cargo adds.
pub fn bench_arguments() -> impl Iterator<Item = String> {
    std::env::args().skip(1).filter(|argument| argument != "--bench")
}

pub use checked_load::{Load, await_health, insist};
pub use playground::{Playground, Process, Role};
pub use ports::free_address;
pub use server::Server;
