//! What a request of a workload needs. Only trouble in these parts explains its wait.

use crate::history::History;
use std::collections::BTreeSet;
use std::time::Instant;
use types::PartitionId;

#[derive(Clone, Debug, Default)]
pub(crate) struct Needs {
    /// The partitions of the request's keys.
    pub(crate) partitions: BTreeSet<PartitionId>,
    /// The partitions of other transactions that may lock those keys. A lock stays while its transaction can't finish.
    pub(crate) of_lock_holders: BTreeSet<PartitionId>,
    /// With partitions, it is their primaries that ask the viewleaders, to confirm a fence or a lease.
    pub(crate) viewleaders: bool,
    /// P30 (agreed time).
    pub(crate) agreed_time: bool,
    /// The host of the only storage node that the client talks to, if there is one.
    pub(crate) node: Option<String>,
    /// The states of the etcd front that the request was sent to, if there is one.
    pub(crate) front: Option<History<FrontState>>,
}

/// What the harness has done to an etcd front.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FrontState {
    /// It is new or was killed, and has not answered since.
    Starting,
    Serving,
    Paused,
}

impl Needs {
    /// For a request that only the viewleaders answer.
    pub(crate) fn viewleaders() -> Needs {
        Needs { viewleaders: true, ..Needs::default() }
    }

    pub(super) fn front_at(&self, time: Instant) -> Option<FrontState> {
        self.front.as_ref()?.at(time).copied()
    }
}

impl FrontState {
    pub(super) fn describe(self) -> &'static str {
        match self {
            FrontState::Starting => "the etcd front was starting",
            FrontState::Serving => "the etcd front was serving",
            FrontState::Paused => "the etcd front was paused",
        }
    }
}
