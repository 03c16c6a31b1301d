//! Keeps a namespace's log short: writes checkpoints, and deletes what they replace.

use super::shared::Snapshot;
use crate::storage::{Checkpoint, Head, Log};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Time for the other fronts to read the last slots before a checkpoint. Otherwise they would have to load all of it.
const GARBAGE_DELAY: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Upkeep {
    saving: JoinSet<Option<Checkpoint>>,
    /// A complete checkpoint that waits for a head to name it.
    saved: Option<Checkpoint>,
    /// The newest head whose garbage is to be deleted, and the task that does it.
    collecting: Option<(watch::Sender<Head>, JoinSet<()>)>,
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

    pub(super) fn withdraw_offer(&mut self) {
        self.saved = None;
    }

    /// Call it with each new head. Once the head has this front's checkpoint or a later one, the garbage is deleted.
    pub(super) fn follow(&mut self, log: &Log, head: &Head) {
        if self.saved.is_some() && self.offer(head).is_none() {
            self.saved = None;
            let (heads, _) = self.collecting.get_or_insert_with(|| {
                let (heads, arriving) = watch::channel(head.clone());
                let mut task = JoinSet::new();
                task.spawn(collect_garbage(log.clone(), arriving));
                (heads, task)
            });
            heads.send_replace(head.clone());
        }
    }

    /// Call it after an own commit. Only the front whose commit has made the log too long writes a checkpoint. If it fails, the
    /// next attempt comes when the log has grown by as much again.
    pub(super) fn committed(
        &mut self,
        log: &Log,
        Snapshot { head, state, .. }: &Snapshot,
        before: &Head,
        began_ms: i64,
    ) {
        let excess_before = if before.checkpoint == head.checkpoint { before.excess() } else { 0 };
        if head.excess() > excess_before && self.saving.is_empty() && self.saved.is_none() {
            let log = log.clone();
            let Head { id, end, .. } = *head;
            let state = state.clone();
            self.saving.spawn(async move {
                match log.save(id, end, state, Some(began_ms)).await {
                    Ok(saved) => saved,
                    Err(error) => {
                        tracing::warn!(namespace = %log.name(), %error, "a checkpoint has failed");
                        None
                    }
                }
            });
        }
    }
}

async fn collect_garbage(log: Log, mut heads: watch::Receiver<Head>) {
    while heads.changed().await.is_ok() {
        let head = heads.borrow_and_update().clone();
        tokio::time::sleep(GARBAGE_DELAY).await;
        if let Err(error) = log.collect_garbage(&head).await {
            tracing::warn!(namespace = %log.name(), %error, "old slots stay until the next checkpoint");
        }
    }
}
