//! A wait of a client that is long enough to need a cause.

use super::needs::Needs;
use std::time::{Duration, Instant};
use types::PartitionId;

/// A longer wait is reported. It is unexplained if it goes on for longer than this without a cause.
pub(crate) const LONG_WAIT: Duration = Duration::from_secs(3);
/// The report counts the partitions of a request if it has more than these.
const PARTITIONS_NAMED_MAX: usize = 4;

/// What a client has waited for.
#[derive(Clone, Debug)]
pub(crate) enum Subject {
    /// A write of this key.
    Partition(PartitionId, String),
    /// The grant of a lease.
    Viewleaders,
    /// A request of a workload.
    Workload {
        name: &'static str,
        needs: Needs,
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
    /// Such as `p7`, `viewleaders` or `bank (p1 p4)`.
    pub(super) fn name(&self) -> String {
        match self {
            Subject::Partition(partition, _) => partition.to_string(),
            Subject::Viewleaders => "viewleaders".to_owned(),
            Subject::Workload { name, needs, .. } => match needs.partitions.len() {
                0 => (*name).to_owned(),
                1..=PARTITIONS_NAMED_MAX => {
                    let partitions: Vec<String> = needs.partitions.iter().map(PartitionId::to_string).collect();
                    format!("{name} ({})", partitions.join(" "))
                }
                count => format!("{name} ({count} partitions)"),
            },
        }
    }
}
