//! P79 (far nodes): the round trips to other nodes. A heartbeat contains only those that have changed noticeably.

use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::NodeId;
use wire::v1;

/// A change is noticeable if it exceeds this time, and an eighth.
const CHANGE_MIN: Duration = Duration::from_micros(200);

#[derive(Debug, Default)]
pub(crate) struct RoundTrips(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    measured: BTreeMap<NodeId, Duration>,
    /// What this session has sent.
    sent: BTreeMap<NodeId, Duration>,
    distant: BTreeSet<NodeId>,
}

impl RoundTrips {
    /// Returns the measurements before these.
    pub(crate) fn replace(&self, measured: BTreeMap<NodeId, Duration>) -> BTreeMap<NodeId, Duration> {
        std::mem::replace(&mut self.0.lock().measured, measured)
    }

    /// P103 (early answers): whether a round trip to this node costs more than one more message.
    pub(crate) fn is_distant(&self, node: NodeId) -> bool {
        self.0.lock().distant.contains(&node)
    }

    pub(crate) fn set_distant(&self, nodes: BTreeSet<NodeId>) {
        self.0.lock().distant = nodes;
    }

    /// The changes since the last call.
    pub(crate) fn take(&self) -> Vec<v1::RoundTrip> {
        let State { measured, sent, .. } = &mut *self.0.lock();
        let mut changes = Vec::new();
        for (peer, time) in measured {
            if sent.get(peer).is_none_or(|sent| sent.abs_diff(*time) > CHANGE_MIN.max(*sent / 8)) {
                sent.insert(*peer, *time);
                changes.push(v1::RoundTrip {
                    from: 0,
                    to: peer.0,
                    us: time.as_micros().try_into().unwrap_or(u32::MAX),
                });
            }
        }
        changes
    }

    pub(super) fn send_again(&self) {
        self.0.lock().sent.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against heartbeats that repeat every measurement, a slow drift that is never reported, and a new leader without any.
    #[test]
    fn a_session_gets_each_noticeable_change_once() {
        let reports = RoundTrips::default();
        let report = |ms| {
            reports.replace(BTreeMap::from([(NodeId(2), Duration::from_millis(ms))]));
            reports.take().iter().map(|it| it.us / 1_000).sum::<u32>()
        };
        assert_eq!([100, 100, 110, 120, 2].map(report), [100, 0, 0, 120, 2]);
        reports.send_again();
        assert_eq!(report(2), 2);
    }
}
