//! Tracks how long partitions have not been served, and how long moves have made no progress. Both are normal for a moment.

use crate::cluster_state::ClusterState;
use crate::command::{Cause, Change, Step};
use crate::heartbeats::{Heartbeats, Hindrance};
use crate::{partition_health, rebalance_progress};
use std::collections::{BTreeMap, BTreeSet};
use types::{NodeId, PartitionId};

/// A partition that is served again within this time is not reported.
const SERVICE_PATIENCE_MS: u64 = 1_500;
/// A new primary may take this long to find that it can't commit either. A shorter time of service doesn't end a wait.
const RELAPSE_MS: u64 = 1_500;
/// P60 (moves end): a move that is hindered for less than this time is not reported.
const MOVE_PATIENCE_MS: u64 = 10_000;

/// The results of one leader's periodic checks.
#[derive(Clone, Debug, Default)]
pub(crate) struct Waits {
    /// The times of the first and the last check at which each partition was not served.
    unserved_ms: BTreeMap<PartitionId, (u64, u64)>,
    /// Since when each move has been hindered, and the cause at the last check.
    hindered: BTreeMap<PartitionId, (u64, String)>,
}

impl Waits {
    /// `is_heard` says which nodes the leader has heard from since the last check.
    pub(crate) fn check(
        &mut self,
        state: &ClusterState,
        heartbeats: &Heartbeats,
        doubtful: &BTreeSet<NodeId>,
        is_heard: impl Fn(NodeId) -> bool,
        now_ms: u64,
    ) {
        self.unserved_ms.retain(|_, (_, last_ms)| now_ms <= *last_ms + RELAPSE_MS);
        for (partition, configuration) in state.configurations() {
            let is_usable = |node| state.is_usable(partition, node) && !doubtful.contains(&node);
            // The last report of a primary that has fallen silent doesn't show that a wait is over.
            let is_in_doubt =
                self.unserved_ms.contains_key(&partition) && !configuration.primary().is_some_and(&is_heard);
            if is_in_doubt || !partition_health::is_served(heartbeats, partition, configuration, is_usable) {
                self.unserved_ms.entry(partition).or_insert((now_ms, now_ms)).1 = now_ms;
            }
        }
        let before = std::mem::take(&mut self.hindered);
        for partition in state.moves().keys() {
            if let Some(cause) = hindrance(state, heartbeats, *partition) {
                let since_ms = before.get(partition).map_or(now_ms, |(since_ms, _)| *since_ms);
                self.hindered.insert(*partition, (since_ms, cause));
            }
        }
    }

    /// Balancing and moving replicas interrupt a working partition for a takeover. That is no relapse, so an earlier wait is over.
    pub(crate) fn proposed(&mut self, change: &Change, state: &ClusterState, heartbeats: &Heartbeats) {
        let Some(view) = state.view().filter(|_| matches!(change.cause, Cause::Balance | Cause::Rebalance)) else {
            return;
        };
        let with_new_primary = change.placements.iter().map(|(partition, _)| *partition);
        let with_new_members = change.steps.iter().filter(|(_, step)| matches!(step, Step::Members(_)));
        for partition in with_new_primary.chain(with_new_members.map(|(partition, _)| *partition)) {
            let is_usable = |node| state.is_usable(partition, node);
            let Some(configuration) = view.configuration(partition) else { continue };
            if partition_health::is_served(heartbeats, partition, configuration, is_usable) {
                self.unserved_ms.remove(&partition);
            }
        }
    }

    /// Whether a partition that is not served now has been unserved for long enough to be reported.
    pub(crate) fn is_overdue(&self, partition: PartitionId) -> bool {
        self.unserved_ms.get(&partition).is_some_and(|(first_ms, last_ms)| *last_ms >= first_ms + SERVICE_PATIENCE_MS)
    }

    /// The moves that make no progress, each with a line that says why.
    pub(crate) fn stuck_moves(&self, now_ms: u64) -> impl Iterator<Item = (PartitionId, &str)> {
        let lasting = self.hindered.iter().filter(move |(_, (since_ms, _))| now_ms >= since_ms + MOVE_PATIENCE_MS);
        lasting.map(|(partition, (_, cause))| (*partition, cause.as_str()))
    }
}

fn hindrance(state: &ClusterState, heartbeats: &Heartbeats, partition: PartitionId) -> Option<String> {
    let configuration = state.view()?.configuration(partition)?;
    let (from, to) = (configuration.primary()?, configuration.learner?);
    let cause = match rebalance_progress::blocked(state, heartbeats, partition, configuration) {
        Some(cause) => cause,
        None => match partition_health::report(heartbeats, partition, configuration)?.hindrance? {
            Hindrance::Silent => format!("{to} confirms nothing that {from} sends; check its disk and its network"),
            Hindrance::Outrun => format!(
                "clients write faster than {from} can copy; check the disk and the network of {to}, or write less to {partition}"
            ),
        },
    };
    Some(format!("the move of {partition} to {to} makes no progress: {cause}"))
}
