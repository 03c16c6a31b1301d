//! The scrub finds damage in data that no request reads, and repairs it (P3, damage). Users know it as *verification*.
//!
//! A *pass* reads the store and then the write-ahead log from the disk, at a bounded rate. It begins when the last one is
//! older than `--verify-every`, or when `dhtctl verify` asks. A restart doesn't lose its progress.
//!
//! - [`worker`] decides what to do next, and limits the rate.
//! - [`pass`] reads the data.
//! - [`repair`] gets rid of the damage.
//! - [`record`] is their shared state, which is saved across restarts.
//!
//! Left out: the small files beside the log and the store, and comparing replicas with each other.

mod pass;
pub(crate) mod record;
pub(crate) mod repair;
pub(crate) mod worker;

use crate::basics::config::Config;
use crate::store::disk::shared_log::WalSharedLog;
use crate::store::disk_space::volumes::Layout;
use daemon::Environment;
use engine::Engine;
use parking_lot::{Mutex, MutexGuard};
use record::{Damage, ScrubRecord};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::Notify;

const RECORD_FILE: &str = "verification";

/// The state that the scrub's worker, the gRPC service and the heartbeats share.
pub(crate) struct Scrub {
    record: Mutex<ScrubRecord>,
    /// Held while the record is written, so that an older one never replaces a newer one.
    saving: Mutex<()>,
    requested: Notify,
    data_dir: PathBuf,
    layout: Arc<Layout>,
    environment: Environment,
    engine: Arc<dyn Engine>,
    log: Arc<WalSharedLog>,
}

impl Scrub {
    /// Continues from the record in the data directory. Without a readable one, the node counts as never verified.
    pub(crate) fn open(config: &Config, layout: Arc<Layout>, engine: Arc<dyn Engine>, log: Arc<WalSharedLog>) -> Scrub {
        let stored = std::fs::read(config.data_dir.join(RECORD_FILE)).unwrap_or_default();
        let scrub = Scrub {
            record: Mutex::new(ScrubRecord::decode(&stored).unwrap_or_default()),
            saving: Mutex::new(()),
            requested: Notify::new(),
            data_dir: config.data_dir.clone(),
            layout,
            environment: config.environment.clone(),
            engine,
            log,
        };
        scrub.confirm_rebuild();
        scrub.ask_engine_for_damage();
        scrub
    }

    /// P63 (honest repairs): if the last start has copied the store, finds out whether the copy is in use now. Blocks.
    fn confirm_rebuild(&self) {
        if !self.record().finding.as_mut().is_some_and(|finding| std::mem::take(&mut finding.is_unconfirmed)) {
            return;
        }
        if !engine::was_rebuilt(&self.data_dir.join("state")) {
            let why = self.engine.setback().unwrap_or_else(|| "the log of an earlier start says why".to_owned());
            tracing::error!(why, "the repair has failed; the damaged store is still in use");
            let failed = record::Repair::Failed(format!("the copy could not replace the store: {why}"));
            self.record().end_rebuild(failed, self.environment.wall_clock_ms());
        }
        self.save();
    }

    /// Schedules a repair of any damage that the engine has found at its start, in a compaction, or while it moved values.
    pub(crate) fn ask_engine_for_damage(&self) {
        let Some(what) = self.engine.take_damage() else { return };
        let mut record = self.record();
        // Otherwise a repair that fails would begin again with each start.
        if record.finding.as_ref().is_some_and(|it| it.in_store || matches!(it.repair, record::Repair::Failed(_))) {
            return;
        }
        tracing::error!(what, "the engine has come across damaged data; the node will repair it");
        record.note_damage(Damage { what, segment: None }, self.environment.wall_clock_ms());
        self.requested.notify_one();
    }

    pub(crate) fn record(&self) -> MutexGuard<'_, ScrubRecord> {
        self.record.lock()
    }

    /// Begins a pass at once, instead of the one that may be running. Returns its number. If the pass finds damage, a
    /// repair that has failed is tried again.
    pub(crate) fn request(&self, bytes_per_second: Option<u64>) -> u64 {
        let mut record = self.record();
        record.failed_rebuild = None;
        let number = record.begin_pass(bytes_per_second);
        self.requested.notify_one();
        number
    }

    /// Approximate bytes that a pass reads.
    pub(crate) fn total_bytes(&self) -> u64 {
        self.engine.statistics().disk_bytes + self.log.writer().counters().retained_bytes
    }

    /// Writes the record to disk. Blocks. A failure only means that work is repeated.
    fn save(&self) {
        let _saving = self.saving.lock();
        let content = self.record().encode();
        if let Err(error) = daemon::data_directory::write_atomically(&self.data_dir.join(RECORD_FILE), &content) {
            tracing::warn!(%error, "cannot save the progress of the verification");
        }
    }
}
