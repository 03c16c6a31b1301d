//! What is fixed before a run begins.

use crate::cli::RunFlags;
use crate::nemesis::FaultKind;
use crate::progress_display::ProgressDisplay;
use std::time::{Duration, SystemTime};

/// The parts of a run with a random sequence of their own.
pub(super) const DRAWS_NETWORK: u64 = 1;
pub(super) const DRAWS_SCHEDULE: u64 = 2;
pub(super) const DRAWS_LOAD: u64 = 3;
pub(super) const DRAWS_ENGINES: u64 = 4;
pub(super) const DRAWS_SECURITY: u64 = 5;
pub(super) const DRAWS_PRIMARIES: u64 = 6;

/// How long the clients of workloads wait for an answer.
pub(super) const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for operations that must succeed.
pub(super) const PATIENT_TIMEOUT: Duration = Duration::from_secs(30);

/// The settings of a run.
pub(super) struct RunPlan<'a> {
    pub(super) flags: &'a RunFlags,
    pub(super) seed: u64,
    pub(super) began: SystemTime,
    /// The prefix of all keys.
    pub(super) prefix: &'a str,
    pub(super) kinds: Vec<FaultKind>,
    pub(super) workloads: Vec<usize>,
    pub(super) display: &'a ProgressDisplay,
}
