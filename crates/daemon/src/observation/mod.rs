//! What a server records about itself: its log, the audit log, traces and metrics.

pub(crate) mod audit;
pub mod durations;
mod log_queue;
pub mod logging;
pub(crate) mod metrics_page;
pub(crate) mod process_metrics;
pub mod traces;
