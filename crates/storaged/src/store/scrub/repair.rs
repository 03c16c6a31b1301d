//! Gets rid of the damage that a pass has found (P3, damage).
//!
//! - **The write-ahead log.** The node has everything in memory that it needs of the log. So it begins a new segment, and
//!   trims the log until the damaged one is released. This comes first, because a node with a damaged log can't start.
//! - **The store.** The node stops, copies what can be read into a new store, and starts again. Replicas that are missing
//!   then go out of service, and are filled from other nodes. The node waits until the cluster can do without it,
//!   unless the engine has failed on the damage.
//!
//! P63 (honest repairs): the node doesn't restart if the copy would not fit, or after a copy has failed. The repair of the
//! store is done only when the copy has opened in the store's place.

use super::Scrub;
use super::record::{Damage, Finding, Repair, ScrubRecord};
use crate::store::disk_space::volumes::{Volume, Volumes};
use engine::EngineError;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use types::{Configuration, NodeId, View};
use wal::{SegmentCheck, SegmentNumber};

/// How long the cluster must have been able to do without this node. A node that has just returned needs this time to
/// report the replicas that it has lost.
const CALM_MIN: Duration = Duration::from_secs(1);
/// The extra wait for each position in the view's list of nodes. When several nodes have found damage, the later ones then see
/// the first one leave.
const CALM_PER_RANK: Duration = Duration::from_millis(500);
const RANKS: usize = 16;
/// The pause between attempts to trim a damaged segment away. Each attempt costs a checkpoint.
const TRIM_EVERY: Duration = Duration::from_secs(1);

pub(crate) struct Repairer {
    node: NodeId,
    view: watch::Receiver<Arc<View>>,
    /// Makes the log trimmer release all that it can.
    trim: Arc<Notify>,
    /// See [`Config::restart`](crate::Config::restart).
    restart: CancellationToken,
    trimmed_at: Option<Instant>,
    /// Since when no partition has needed this node for its majority.
    calm_since: Option<Instant>,
}

/// Rebuilds a damaged store, and saves the progress of a running pass. Blocks. Called while the node stops, once nothing writes
/// to the store any more.
pub(crate) fn close(scrub: &Scrub) {
    rebuild_store(scrub);
    if scrub.record().running.is_some() {
        scrub.save();
    }
}

/// Rebuilds the store after the engine has failed on damaged data. Blocks. Returns whether the node can start again.
pub(crate) fn after_failure(scrub: &Scrub, what: String) -> bool {
    tracing::error!(what, "the engine has met damaged data; the node will repair it");
    let now_ms = scrub.environment.wall_clock_ms();
    scrub.record().forget_old_failure(now_ms);
    scrub.record().note_damage(Damage { what, segment: None }, now_ms);
    rebuild_store(scrub);
    let record = scrub.record();
    if let Some(obstacle) = record.obstacle() {
        tracing::error!(obstacle, "the node can't continue");
    }
    !record.is_damaged()
}

/// Notes whether a copy of the store fits, if one is needed. `usable` returns how many bytes of a volume the copy may take. Blocks.
pub(super) fn look_for_room(scrub: &Scrub, usable: fn(&Volume) -> u64) {
    // If the free space is unknown, the copy is tried anyway.
    let lack = || scrub.layout.measure(&Volumes::default()).ok()?.check_copy(&scrub.engine.statistics(), usable).err();
    let is_needed = scrub.record().needs_rebuild();
    let lack_of_room = if is_needed && lack().is_some() {
        if let Err(error) = scrub.engine.remove_replaced() {
            tracing::debug!(%error, "cannot delete the store that the last repair has replaced");
        }
        lack()
    } else {
        None
    };
    scrub.record().lack_of_room = lack_of_room;
}

impl Repairer {
    pub(super) fn new(
        node: NodeId,
        view: watch::Receiver<Arc<View>>,
        trim: Arc<Notify>,
        restart: CancellationToken,
    ) -> Repairer {
        Repairer { node, view, trim, restart, trimmed_at: None, calm_since: None }
    }

    /// Advances the repair, and returns whether it is unfinished. Must be called several times a second until it returns false.
    pub(super) fn advance(&mut self, scrub: &Scrub) -> bool {
        let mut record = scrub.record();
        let ScrubRecord { finding: Some(finding), failed_rebuild, lack_of_room, .. } = &mut *record else {
            return false;
        };
        if let Some(segment) = finding.in_segment {
            self.leave_segment(scrub, finding, SegmentNumber(segment));
            if let Some(failed) = failed_rebuild {
                finding.repair = Repair::Failed(failed.why.clone());
            }
        } else if let Some(lack) = lack_of_room {
            self.calm_since = None;
            finding.repair = Repair::Waiting(lack.clone());
        } else if finding.in_store {
            finding.repair = self.restart_when_calm();
        }
        finding.in_segment.is_some() || finding.in_store
    }

    fn leave_segment(&mut self, scrub: &Scrub, finding: &mut Finding, segment: SegmentNumber) {
        let is_released = scrub.log.writer().counters().first_segment > segment;
        let files = scrub.environment.log_files.as_ref();
        if is_released && SegmentCheck::is_removed(files, &scrub.data_dir.join("wal"), segment) {
            tracing::info!(%segment, "the damaged segment of the write-ahead log is released");
            finding.in_segment = None;
            finding.repair =
                if finding.in_store { Repair::Running } else { Repair::Done("the log was written anew".to_owned()) };
        } else if self.trimmed_at.is_none_or(|at| at.elapsed() >= TRIM_EVERY) {
            self.trimmed_at = Some(Instant::now());
            scrub.log.writer().leave_segment(segment);
            self.trim.notify_one();
            finding.repair =
                Repair::Waiting("entries in the damaged segment are still needed; don't stop the node".to_owned());
        }
    }

    fn restart_when_calm(&mut self) -> Repair {
        let view = self.view.borrow().clone();
        let needed_by = partitions_that_need(&view, self.node);
        if needed_by > 0 {
            self.calm_since = None;
            return Repair::Waiting(format!(
                "{needed_by} partitions have no majority without this node; bring the others back"
            ));
        }
        let rank = view.nodes.values().take_while(|other| other.id != self.node).count() % RANKS;
        let calm = self.calm_since.get_or_insert_with(Instant::now).elapsed();
        if calm >= CALM_MIN + CALM_PER_RANK * rank as u32 && !self.restart.is_cancelled() {
            tracing::warn!("restarting to rebuild the damaged store");
            self.restart.cancel();
        }
        Repair::Running
    }
}

/// How many partitions would stop without `node`. With fewer than three replicas they always do, so waiting is useless.
fn partitions_that_need(view: &View, node: NodeId) -> usize {
    let is_other_alive = |other: &&NodeId| **other != node && view.nodes.get(*other).is_some_and(|info| info.alive);
    let needs = |members: &[NodeId]| {
        members.contains(&node) && members.iter().filter(is_other_alive).count() < Configuration::majority_of(members)
    };
    let stop = view
        .configurations
        .iter()
        .filter(|configuration| needs(&configuration.replicas) || needs(&configuration.prior));
    if view.replication < 3 { 0 } else { stop.count() }
}

/// Rebuilds the store if it is damaged. This runs whatever the reason for the stop, because the next start might discard the
/// whole store. Blocks.
fn rebuild_store(scrub: &Scrub) {
    let state = scrub.data_dir.join("state");
    // The node needs no reserve while it is stopped. A store that won't open again has only this chance.
    look_for_room(scrub, if engine::is_given_up(&state) { |_| u64::MAX } else { |volume| volume.free_bytes });
    let lack_of_room = scrub.record().lack_of_room.clone();
    if let Some(why) = lack_of_room {
        tracing::error!(why, "cannot rebuild the damaged store");
        return scrub.save();
    }
    if !scrub.record().begin_rebuild() {
        return;
    }
    tracing::info!("copying what can be read of the damaged store");
    scrub.save();
    let rebuilt = scrub.engine.rebuild();
    let has_copy = rebuilt.is_ok();
    let outcome = match rebuilt {
        Ok(lost) if lost.is_empty() => Repair::Done("the store was rebuilt without loss".to_owned()),
        Ok(lost) => {
            let partitions: Vec<String> = lost.iter().map(|keyspace| keyspace.partition.to_string()).collect();
            Repair::Done(format!("the store was rebuilt; other replicas must supply {}", partitions.join(", ")))
        }
        Err(EngineError::Corrupt { .. }) if engine::is_given_up(&state) => {
            Repair::Done("nothing could be read of the store; other replicas must supply all partitions".to_owned())
        }
        Err(error) => {
            tracing::error!(%error, "cannot rebuild the damaged store");
            Repair::Failed(error.to_string())
        }
    };
    let mut record = scrub.record();
    record.end_rebuild(outcome, scrub.environment.wall_clock_ms());
    if let Some(finding) = &mut record.finding {
        finding.is_unconfirmed = has_copy;
    }
    drop(record);
    scrub.save();
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{ClusterId, Duty, Epoch, Incarnation, NodeInfo, PartitionCount, Term};

    fn needed(replication: u8, replicas: &[u64], prior: &[u64], dead: u64) -> bool {
        let mut view = View::new(ClusterId(1), PartitionCount::new(1).unwrap(), replication);
        let info = |id| NodeInfo {
            id: NodeId(id),
            address: String::new(),
            http_address: String::new(),
            zone: String::new(),
            weight: 100,
            incarnation: Incarnation(1),
            accepted_at: Epoch(1),
            alive: id != dead,
            duty: Duty::Active,
        };
        view.nodes = (1..=5).map(|id| (NodeId(id), info(id))).collect();
        let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
        let configuration = Configuration { term: Term(1), replicas: ids(replicas), learner: None, prior: ids(prior) };
        view.configurations = [Arc::new(configuration)].into_iter().collect();
        partitions_that_need(&view, NodeId(1)) > 0
    }

    /// Guards against a repair that takes a partition's majority away, and against one that waits for ever.
    #[test]
    fn a_node_leaves_only_if_majorities_remain() {
        assert!(!needed(3, &[1, 2, 3], &[], 4));
        assert!(needed(3, &[1, 2, 3], &[], 3));
        assert!(needed(3, &[1, 2], &[], 0), "another replica is being filled again");
        assert!(needed(3, &[2, 4, 5], &[1, 2, 3], 3), "the members before the last change");
        assert!(!needed(3, &[2, 3, 4], &[], 3), "not its partition");
        assert!(!needed(5, &[1, 2, 3, 4, 5], &[], 3));
        assert!(!needed(1, &[1], &[], 0));
    }
}
