//! Subscribes each partition at its primary, and again when the subscription ends or the primary changes.

use super::{Ended, WatchTask};
use crate::keys::watch::partition::{PAUSE_MAX, Subscription};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::{BootId, NodeId, PartitionId, View};
use wire::v1;

/// How long a replaced primary that is alive may take to send its last position and end the subscription.
const HANDOVER_MAX: Duration = Duration::from_millis(250);

impl WatchTask {
    /// Subscribes all partitions whose pause is over, with one request for each node.
    pub(super) async fn subscribe_due(&mut self, view: &View) -> Result<(), Ended> {
        let now = Instant::now();
        if self.due_at(now).any(|id| self.partitions.is_live(id)) {
            // Its cursor may be much older than the stream's position, and the next primary may lack the entries in between.
            for arrival in self.connections.take_all() {
                self.on_arrival(arrival).await?;
            }
        }
        let due: Vec<PartitionId> = self.due_at(now).collect();
        let mut by_node: BTreeMap<NodeId, Vec<PartitionId>> = BTreeMap::new();
        for id in due {
            let Some(partition) = self.partitions.get_mut(id).filter(|it| it.cursor.is_some()) else { continue };
            partition.subscription = None;
            self.reporter.lag.note_not_live(id);
            let primary = view.configuration(id).and_then(|configuration| partition.primary_in(configuration));
            match primary.filter(|node| view.nodes.contains_key(node)) {
                Some(node) => by_node.entry(node).or_default().push(id),
                None => {
                    self.unsubscribed.insert(id, now + PAUSE_MAX);
                    self.reporter.failures.note(id, now);
                }
            }
        }
        for (node, ids) in by_node {
            self.subscribe_at(node, &ids, view);
        }
        Ok(())
    }

    fn due_at(&self, now: Instant) -> impl Iterator<Item = PartitionId> {
        self.unsubscribed.iter().filter(move |(_, due)| **due <= now).map(|(id, _)| *id)
    }

    fn subscribe_at(&mut self, node: NodeId, ids: &[PartitionId], view: &View) {
        let connection = self.connections.open(&self.wanted.client, view, node);
        let mut subscriptions = Vec::with_capacity(ids.len());
        for &id in ids {
            let Some(partition) = self.partitions.get_mut(id) else { continue };
            let Some(after) = partition.position() else { continue };
            self.unsubscribed.remove(&id);
            self.last_number += 1;
            let number = self.last_number;
            partition.subscription = Some(Subscription { node, connection: connection.number, number, is_live: false });
            // P42 (one history): a backup has its own check.
            let boot = if self.wanted.is_backup() { BootId::UNKNOWN } else { after.boot };
            subscriptions.push(v1::Subscription { number, partition: id.0, after: after.seq.0, boot: boot.0 });
        }
        connection.seat.subscribe(self.wanted.request(view.cluster, subscriptions));
    }

    /// Moves subscriptions to the primaries of a new view. A new primary may lack the entries before its snapshot, so the old
    /// one gets time to send what it has, if it is alive.
    pub(super) fn follow_view(&mut self, view: &Arc<View>) {
        let before = std::mem::replace(&mut self.view, view.clone());
        let now = Instant::now();
        for change in view.changes_since(&before) {
            let Some(partition) = self.partitions.get_mut(change.partition) else { continue };
            partition.skipped_replicas = 0;
            if partition.subscription.is_some_and(|it| Some(it.node) != change.now.primary()) {
                self.unsubscribed.entry(change.partition).or_insert(now + HANDOVER_MAX);
            }
        }
        for (id, due) in &mut self.unsubscribed {
            let old_primary = self.partitions.subscription(*id).and_then(|it| view.nodes.get(&it.node));
            let may_hand_over = old_primary.is_some_and(|node| node.alive);
            if !may_hand_over {
                *due = now;
            }
        }
        self.connections.close_removed_nodes(view);
    }

    /// Ends all subscriptions of a connection.
    pub(super) fn on_disconnected(&mut self, connection: u64, why: &str, heard_at: Instant) {
        tracing::debug!(connection, why, "a watch's stream ended");
        self.connections.close(connection);
        for (id, partition) in self.partitions.at(connection) {
            self.unsubscribed.insert(id, partition.unsubscribe());
            self.reporter.failures.note(id, heard_at);
        }
        self.wanted.client.views().request_refresh();
    }

    pub(super) fn on_subscription_ended(&mut self, id: PartitionId) {
        let Some(partition) = self.partitions.get_mut(id) else { return };
        self.unsubscribed.insert(id, partition.unsubscribe());
        self.reporter.failures.note(id, Instant::now());
        self.wanted.client.views().request_refresh();
    }
}
