//! Holds the node's reports for the viewleader until the session sends them. Each kind of report keeps its own state.
//!
//! These are not queues: a repeated report replaces the earlier one. So the memory is bounded by the number of partitions and
//! nodes, and no report is lost, however long no viewleader can be reached.

pub(crate) mod doubts;
pub(crate) mod grants;
pub(crate) mod incidents;
pub(crate) mod leases;
pub(crate) mod request_counts;
pub(crate) mod round_trips;
pub(crate) mod serving;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use tokio::sync::{Notify, watch};
use types::NodeId;

#[derive(Debug)]
pub(crate) struct Reports {
    /// Makes the session send the next heartbeat at once. Its answer brings the newest view.
    pub(crate) hurry: Arc<Notify>,
    pub(crate) serving: serving::Serving,
    pub(crate) incidents: incidents::Incidents,
    pub(crate) leases: leases::Leases,
    pub(crate) grants: grants::GrantInbox,
    pub(crate) doubts: doubts::Doubts,
    pub(crate) requests: request_counts::RequestCounts,
    pub(crate) round_trips: round_trips::RoundTrips,
    /// P19 (failover): the watched nodes that don't answer pings.
    pub(crate) silent_peers: watch::Sender<BTreeSet<NodeId>>,
    /// P37 (sick servers): the watched nodes that don't answer probes.
    pub(crate) unreachable_peers: watch::Sender<BTreeSet<NodeId>>,
    /// P55 (slow disks): how long a write to the log takes now.
    pub(crate) write_ms: AtomicU32,
}

impl Reports {
    pub(crate) fn new() -> Reports {
        let hurry = Arc::new(Notify::new());
        Reports {
            serving: serving::Serving::new(hurry.clone()),
            incidents: incidents::Incidents::new(hurry.clone()),
            leases: Default::default(),
            grants: Default::default(),
            doubts: Default::default(),
            requests: Default::default(),
            round_trips: Default::default(),
            silent_peers: Default::default(),
            unreachable_peers: Default::default(),
            write_ms: AtomicU32::new(0),
            hurry,
        }
    }

    /// Marks the reports as unsent, because the viewleader of a new session has none of them yet.
    pub(crate) fn send_again(&self) {
        self.serving.send_again();
        self.incidents.send_again();
        self.leases.send_again();
        self.round_trips.send_again();
    }
}

#[cfg(test)]
mod tests {
    use super::serving::Followers;
    use super::*;
    use std::time::Instant;
    use types::{PartitionId, Term};
    use wire::v1;
    use wire::v1::node_message::Message;

    /// Guards against a new viewleader that never learns what this node serves, or which peers it suspects.
    #[test]
    fn a_new_session_gets_all_reports_again() {
        let reports = Reports::new();
        let Reports { serving, incidents, .. } = &reports;
        serving.set_term(PartitionId(3), Some((Term(7), Followers::default())), Instant::now());
        let followers = Followers { behind: vec![NodeId(2)], filled: Some(NodeId(4)), ..Followers::default() };
        serving.set_followers(PartitionId(3), followers, Instant::now());
        incidents.suspect(NodeId(9));
        let expected = vec![v1::Serving { partition: 3, term: 7, behind: vec![2], filled: 4, ..Default::default() }];
        for _ in 0..2 {
            reports.send_again();
            assert_eq!(serving.take(), expected);
            assert_eq!(incidents.take(usize::MAX), [Message::Suspect(v1::Suspect { node: 9 })]);
            assert!(serving.take().is_empty() && incidents.take(usize::MAX).is_empty());
        }
        incidents.trust(NodeId(9));
        serving.set_term(PartitionId(3), None, Instant::now());
        assert_eq!(serving.take(), [v1::Serving { partition: 3, ..Default::default() }]);
        reports.send_again();
        assert!(serving.take().is_empty() && incidents.take(usize::MAX).is_empty());
    }
}
