//! Gives the disk space of deleted keys back, for `dhtctl node compact`.
//!
//! The node does what it does for a damaged store: it stops, copies its store, and starts again. The other replicas serve
//! meanwhile. The old store stays in use until the copy is complete and durable, so a crash loses nothing.

use super::Scrub;
use super::record::Stage;

impl Scrub {
    /// Begins a compaction, unless one is running.
    pub(crate) fn request_compaction(&self) {
        let compaction = &mut self.record().compaction;
        if !compaction.is_running() {
            (compaction.number, compaction.stage) = (compaction.number + 1, Stage::Requested);
            self.requested.notify_one();
        }
    }

    pub(super) fn set_stage(&self, stage: Stage) {
        self.record().compaction.stage = stage;
    }

    fn save_stage(&self, stage: Stage) {
        self.set_stage(stage);
        self.save();
    }
}

/// The node is stopping, and nothing writes to the store any more. Blocks while the store is copied.
pub(super) fn copy_store(scrub: &Scrub) {
    if scrub.record().compaction.stage != Stage::Copying {
        return;
    }
    tracing::info!("copying the store to compact it");
    scrub.save();
    scrub.save_stage(match scrub.engine.rebuild() {
        Ok(lost) if lost.is_empty() => Stage::Copied,
        Ok(lost) => {
            let partitions: Vec<String> = lost.iter().map(|keyspace| keyspace.partition.to_string()).collect();
            Stage::Failed(format!("the store was damaged; other replicas must supply {}", partitions.join(", ")))
        }
        Err(error) => Stage::Failed(error.to_string()),
    });
}

/// The node has started. Deletes the old store if a copy has taken its place. Blocks.
pub(super) fn finish(scrub: &Scrub, found: &Stage) {
    let interrupted = Stage::Failed("the node has ended before it was done; try again".to_owned());
    let remove = || engine::remove_replaced(&scrub.data_dir.join("state"));
    scrub.save_stage(match found {
        Stage::Copied => remove().map_or_else(|error| Stage::Failed(error.to_string()), |()| Stage::Done),
        Stage::Requested | Stage::Waiting | Stage::Copying => interrupted,
        Stage::Done | Stage::Failed(_) => return,
    });
}
