//! A wait of a client that is long enough to need a cause.

use std::time::{Duration, Instant};
use types::PartitionId;

/// A longer wait is reported. It is unexplained if it goes on for longer than this without a cause.
pub(crate) const LONG_WAIT: Duration = Duration::from_secs(3);

/// What a client has waited for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Subject {
    /// A write of this key.
    Partition(PartitionId, String),
    /// The grant of a lease.
    Viewleaders,
    /// A request of a workload, which may need any partition.
    Workload {
        name: &'static str,
        /// The host of the only storage node that the client talks to, if there is one.
        through: Option<String>,
        /// When other clients succeeded meanwhile, if that can make the request start over.
        overtaken: Vec<Instant>,
    },
}

#[derive(Clone, Debug)]
pub(crate) struct LongWait {
    pub(crate) subject: Subject,
    pub(crate) began: Instant,
    pub(crate) ended: Instant,
}

impl Subject {
    pub(super) fn name(&self) -> String {
        match self {
            Subject::Partition(partition, _) => partition.to_string(),
            Subject::Viewleaders => "viewleaders".to_owned(),
            Subject::Workload { name, .. } => (*name).to_owned(),
        }
    }
}
