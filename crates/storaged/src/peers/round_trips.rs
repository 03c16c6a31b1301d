//! P79 (far nodes): reports the round trips to this node's *partners*, the nodes with which it shares a partition.

use crate::peers::supervisor::PeerStreams;
use metrics::gauge;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use types::{NodeId, View};

const REPORT_EVERY: Duration = Duration::from_secs(1);

impl PeerStreams {
    /// Runs until the node ends.
    pub(crate) async fn report_round_trips(self: Arc<Self>) {
        let mut view = self.view.clone();
        view.mark_changed();
        let mut partners = BTreeSet::new();
        loop {
            tokio::time::sleep(REPORT_EVERY).await;
            if view.has_changed().unwrap_or(false) {
                partners = partners_of(self.identity.node, &view.borrow_and_update());
            }
            let measured = |peer: &NodeId| Some((*peer, self.outboxes.get(*peer)?.round_trip()?));
            let now: BTreeMap<NodeId, Duration> = partners.iter().filter_map(measured).collect();
            let before = self.reports.round_trips.replace(now.clone());
            let is_distant = |peer: &NodeId| self.outboxes.get(*peer).is_some_and(|outbox| outbox.is_distant());
            self.reports.round_trips.set_distant(partners.iter().copied().filter(is_distant).collect());
            // A gauge can't be removed.
            for peer in now.keys().chain(before.keys().filter(|peer| !now.contains_key(peer))) {
                let seconds = now.get(peer).map_or(f64::NAN, Duration::as_secs_f64);
                gauge!("storaged_peer_round_trip_seconds", "peer" => peer.to_string()).set(seconds);
            }
        }
    }
}

fn partners_of(own: NodeId, view: &View) -> BTreeSet<NodeId> {
    let shared = view.configurations.iter().filter(|configuration| configuration.replicas.contains(&own));
    shared.flat_map(|configuration| &configuration.replicas).copied().filter(|node| *node != own).collect()
}
