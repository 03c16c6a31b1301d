//! Keeps a namespace's log short: writes checkpoints, and deletes what they replace.

use crate::machine::State;
use crate::storage::{Checkpoint, Head, Log};
use tokio::task::JoinSet;

#[derive(Default)]
pub(super) struct Upkeep {
    saving: JoinSet<Option<Checkpoint>>,
    /// It is complete, and waits for a head that names it.
    saved: Option<Checkpoint>,
    collecting: JoinSet<()>,
}

impl Upkeep {
    /// Returns when a checkpoint is complete. Safe to cancel.
    pub(super) async fn saved(&mut self) {
        match self.saving.join_next().await {
            Some(saved) => self.saved = saved.ok().flatten(),
            None => std::future::pending().await,
        }
    }

    /// The checkpoint that the next head should name.
    pub(super) fn offer(&self, head: &Head) -> Option<Checkpoint> {
        // P36 (etcd namespaces): any checkpoint that is not later may have been deleted.
        self.saved.filter(|saved| saved.at.slot > head.checkpoint.at.slot)
    }

    /// Call it with each new head.
    pub(super) fn follow(&mut self, log: &Log, head: &Head) {
        if self.offer(head).is_none() && self.saved.take().is_some() {
            let (log, head) = (log.clone(), head.clone());
            self.collecting = JoinSet::new();
            self.collecting.spawn(async move {
                if let Err(error) = log.collect_garbage(&head).await {
                    tracing::warn!(namespace = %log.name(), %error, "old slots stay until the next checkpoint");
                }
            });
        }
    }

    /// Call it after an own commit. Only the front whose commit has made the log too long writes a checkpoint. If it fails, the
    /// next attempt comes when the log has grown by as much again.
    pub(super) fn committed(&mut self, log: &Log, before: &Head, head: &Head, state: &State) {
        let excess_before = if before.checkpoint == head.checkpoint { before.excess() } else { 0 };
        if head.excess() > excess_before && self.saving.is_empty() && self.saved.is_none() {
            let (log, id, at, state) = (log.clone(), head.id, head.end, state.clone());
            self.saving.spawn(async move {
                let saved = log.save(id, at, state).await;
                saved
                    .inspect_err(|error| tracing::warn!(namespace = %log.name(), %error, "a checkpoint has failed"))
                    .ok()
            });
        }
    }
}
