//! What the server programs have in common apart from their actual work. Each folder uses only those listed after it:
//!
//! - [`security`]: encryption, certificates, and who may send which request
//! - `network`: ports, connections, and the services that every server offers
//! - `process`: settings, the data directory, clocks, its health, and how a process starts and ends
//! - `observation`: logs, the audit log, traces and metrics
//!
//! Errors are one line that says what failed, where, and what to do next. Servers that other machines can reach encrypt,
//! unless `--insecure` is set.

mod error;
pub mod exit;
mod network;
mod observation;
pub mod plain_text;
mod process;
pub mod security;

/// The storage engine allocates and frees pages of many sizes from many threads, which is slow with the system's
/// allocator. With mimalloc a node is filled about 1.5 times as fast.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Servers call this first. A huge page takes 2 MiB even if one byte of it is in use, and some hosts give them to every process.
pub fn avoid_huge_pages() {
    #[cfg(target_os = "linux")]
    let _only_saves_memory = rustix::thread::disable_transparent_huge_pages(true);
}

pub use error::Error;
pub use exit::{Exit, Failure};
pub use input;
pub use network::drained_body::DrainedBody;
pub use network::examiner::Examiner;
pub use network::{admin, browser_guard, connections, listen, read_ahead, relay};
pub use observation::process_metrics::{render as process_metrics, resident_bytes};
pub use observation::{durations, logging, traces};
pub use process::agreed_clock::AgreedClock;
pub use process::data_directory::DataDirectory;
pub use process::environment::Environment;
pub use process::known_marks::KnownMarks;
pub use process::main_function::{main_on, main_with};
pub use process::settings::CommonFlags;
pub use process::started_by::{flags_to_repeat, started_by};
pub use process::volume_space::VolumeSpace;
pub use process::{agreed_clock, data_directory, environment, health, settings, shutdown};
pub use security::{gate, grpc_requests, identity_directory, new_authority};
