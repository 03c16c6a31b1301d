//! What the server programs have in common apart from their actual work.
//!
//! - [`settings`]: command-line flags, environment variables and settings files
//! - [`logging`], [`traces`] and [`admin`]: logs, traces, metrics and health checks
//! - [`data_directory`]: the directory's lock, and small files that survive crashes
//! - [`security`], [`identity_directory`] and [`new_authority`]: whether a server encrypts, and where its certificate comes from
//! - [`Examiner`]: tells operators how the server's machine is
//! - [`listen`], [`connections`], [`grpc_requests`]: opening ports, and limits on what their clients can hold
//! - [`relay`]: passes connections on during a partial network cut
//! - [`gate`]: who sends a request, whether they may, and the audit log
//! - [`browser_guard`]: keeps web pages away from the HTTP ports
//! - [`plain_text`]: makes text from elsewhere harmless for terminals and logs
//! - [`environment`]: the clock, disk and network address of a server, replaceable in tests
//! - [`calendar`]: the time of day on which most hosts agree
//! - [`KnownMarks`]: what storage nodes have confirmed to this server, which gives away a stale copy of one
//! - [`started_by()`]: how to start a server again
//! - [`shutdown`] and [`exit`]: when a process ends, and with which exit code and message
//!
//! Errors are one line that says what failed, where, and what to do next. Servers that other machines can reach encrypt,
//! unless `--insecure` is set.

pub mod admin;
mod bounded_stream;
pub mod browser_guard;
pub mod calendar;
pub mod connections;
pub mod data_directory;
pub mod durations;
mod element_counter;
pub mod environment;
mod error;
mod examiner;
pub mod exit;
pub mod gate;
pub mod grpc_requests;
mod http_server;
pub mod identity_directory;
mod known_marks;
pub mod listen;
pub mod logging;
mod message_limits;
mod metrics_page;
pub mod new_authority;
mod places;
pub mod plain_text;
mod process_metrics;
pub mod relay;
pub mod security;
pub mod settings;
pub mod shutdown;
mod started_by;
pub mod traces;

/// The storage engine allocates and frees pages of many sizes from many threads, which is slow with the system's
/// allocator. With mimalloc a node is filled about 1.5 times as fast.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

pub use calendar::Calendar;
pub use data_directory::DataDirectory;
pub use environment::Environment;
pub use error::Error;
pub use examiner::Examiner;
pub use exit::{Exit, Failure, main_on, main_with};
pub use known_marks::KnownMarks;
pub use settings::CommonFlags;
pub use started_by::started_by;
