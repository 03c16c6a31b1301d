//! Gives the disk space of deleted keys back, for `dhtctl node compact`. The node goes on serving.

use crate::mail::portion::Portion;
use crate::mail::shard_inbox::Shards;
use crate::store::disk_space::{DiskSpace, Room};
use engine::Engine;
use std::sync::Arc;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The last compaction since the node's start.
#[derive(Clone, Debug, Default)]
pub(crate) struct Compaction {
    /// 0: there was none.
    pub(crate) number: u64,
    pub(crate) is_running: bool,
    pub(crate) problem: Option<String>,
}

/// Asks for compactions, and tells how the last one went.
#[derive(Clone, Debug, Default)]
pub(crate) struct Compactor(watch::Sender<Compaction>);

impl Compactor {
    /// Begins a compaction, unless one is running.
    pub(crate) fn request(&self) {
        self.0.send_if_modified(|last| {
            let begins = !last.is_running;
            *last = Compaction { number: last.number + u64::from(begins), is_running: true, problem: None };
            begins
        });
    }

    pub(crate) fn last(&self) -> Compaction {
        self.0.borrow().clone()
    }

    /// Carries out the requests until the node ends.
    pub(crate) async fn run(self, engine: Arc<dyn Engine>, shards: Shards, disk: watch::Receiver<DiskSpace>) {
        let (ended, mut requests) = (CancellationToken::new(), self.0.subscribe());
        let _when_dropped = ended.clone().drop_guard();
        while requests.wait_for(|last| last.is_running).await.is_ok() {
            // Otherwise the copy would contain keys whose deletion is only in the log.
            shards.apply_committed(Portion::All).await;
            tracing::info!("copying the store to compact it");
            let (engine, disk, ended) = (engine.clone(), disk.clone(), ended.clone());
            let go_on = move || match (ended.is_cancelled(), disk.borrow().here) {
                (true, _) => Err("the node is stopping; try again".to_owned()),
                (_, Room::NoneLeft) => Err("the disk has no room for a copy of the store; make some".to_owned()),
                _ => Ok(()),
            };
            let outcome = tokio::task::spawn_blocking(move || engine.compact(&go_on)).await;
            let problem = outcome.unwrap_or_else(|error| Err(error.to_string())).err();
            tracing::info!(problem, "the compaction has ended");
            self.0.send_modify(|last| (last.is_running, last.problem) = (false, problem));
        }
    }
}
