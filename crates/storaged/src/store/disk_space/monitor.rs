//! Measures the free space of the data directory and the store, until the node ends.

use super::{DiskSpace, Room, marks};
use crate::basics::config::Config;
use crate::basics::error::Error;
use daemon::health::{Health, Source};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// How often to measure.
const MEASURE_EVERY: Duration = Duration::from_millis(500);
/// How often to measure when there is less than twice the reserve: a fast disk takes tens of MiB meanwhile.
const MEASURE_CLOSELY_EVERY: Duration = Duration::from_millis(100);

pub(crate) struct DiskMonitor {
    directory: PathBuf,
    reserve_bytes: Option<u64>,
    segment_bytes: u64,
    unapplied_bytes_max: u64,
    space: Arc<watch::Sender<DiskSpace>>,
    reusable_bytes: Arc<AtomicU64>,
}

struct Measured {
    free_bytes: u64,
    disk_bytes: u64,
}

impl DiskMonitor {
    /// Measures for the first time, so that the node never takes values that it has no room for.
    ///
    /// # Errors
    /// [`Error::System`] if the file system can't tell.
    pub(crate) async fn begin(config: &Config, space: Arc<watch::Sender<DiskSpace>>) -> Result<DiskMonitor, Error> {
        let monitor = DiskMonitor {
            directory: config.data_dir.clone(),
            reserve_bytes: config.disk_reserve_bytes,
            segment_bytes: config.segment_bytes,
            unapplied_bytes_max: config.unapplied_bytes_max,
            space,
            reusable_bytes: Arc::default(),
        };
        let measured = monitor.measure().await?;
        monitor.note(&measured);
        Ok(monitor)
    }

    /// The newest news, from here and from the viewleaders.
    pub(crate) fn space(&self) -> watch::Receiver<DiskSpace> {
        self.space.subscribe()
    }

    /// Where it learns how much space in the store's files is unused.
    pub(crate) fn reusable_bytes(&self) -> Arc<AtomicU64> {
        self.reusable_bytes.clone()
    }

    /// Works until the node ends.
    pub(crate) async fn run(self, health: Health) {
        let mut pause = MEASURE_CLOSELY_EVERY;
        let mut is_known = true;
        loop {
            let _unchanged = tokio::time::timeout(pause, health.changed()).await;
            let is_lost = health.has(Source::Directory);
            self.space.send_if_modified(|space| {
                space.here = if is_lost { Room::NoneLeft } else { space.here };
                std::mem::replace(&mut space.is_lost, is_lost) != is_lost
            });
            if is_lost {
                continue;
            }
            match self.measure().await {
                Ok(measured) => {
                    pause = self.note(&measured);
                    is_known = true;
                }
                // What was measured last still counts.
                Err(error) if is_known => {
                    tracing::warn!(%error, "the free disk space is unknown");
                    is_known = false;
                }
                Err(_) => {}
            }
        }
    }

    /// On a thread for blocking work: a network file system may take long.
    async fn measure(&self) -> Result<Measured, Error> {
        let directory = self.directory.clone();
        crate::store::disk::blocking(move || {
            let disk = rustix::fs::statvfs(&directory).map_err(|error| Error::System {
                action: "measure the free space of the data directory",
                reason: error.to_string(),
            })?;
            // The store may have a volume of its own. The fuller one counts.
            let free = |disk: &rustix::fs::StatVfs| disk.f_bavail.saturating_mul(disk.f_frsize);
            let of_store = rustix::fs::statvfs(directory.join("state")).ok();
            let disk = of_store.filter(|of_store| free(of_store) < free(&disk)).unwrap_or(disk);
            let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
            // What only root may use is not free.
            Ok(Measured { free_bytes: bytes(disk.f_bavail), disk_bytes: bytes(disk.f_blocks) })
        })
        .await
    }

    /// Tells everybody if there is news. Returns the time until the next measurement.
    fn note(&self, measured: &Measured) -> Duration {
        let Measured { free_bytes, disk_bytes } = *measured;
        let reserve_bytes = self
            .reserve_bytes
            .unwrap_or_else(|| marks::default_reserve_bytes(disk_bytes, self.segment_bytes, self.unapplied_bytes_max));
        metrics::gauge!("storaged_disk_free_bytes").set(free_bytes as f64);
        metrics::gauge!("storaged_disk_reserve_bytes").set(reserve_bytes as f64);
        let (before, measured_before) = (self.space.borrow().here, self.space.borrow().measured);
        let measured = marks::room(measured_before, free_bytes, reserve_bytes);
        let now = match measured {
            Room::Low if self.reusable_bytes.load(Ordering::Relaxed) >= reserve_bytes / 2 => {
                marks::room(before, free_bytes, reserve_bytes / 2).min(Room::Low)
            }
            measured => measured,
        };
        self.space.send_if_modified(|space| {
            space.here = now;
            space.measured = measured;
            space.free_bytes = free_bytes;
            space.spare_bytes = marks::spare_bytes(measured, free_bytes, reserve_bytes);
            now != before
        });
        if now != before {
            self.log_change(now, free_bytes, reserve_bytes);
        }
        if free_bytes / 2 < reserve_bytes { MEASURE_CLOSELY_EVERY } else { MEASURE_EVERY }
    }

    fn log_change(&self, now: Room, free_bytes: u64, reserve_bytes: u64) {
        let directory = self.directory.display();
        let (free_mib, reserve_mib) = (free_bytes >> 20, reserve_bytes >> 20);
        match now {
            Room::Enough => tracing::info!(%directory, free_mib, "there is enough free disk space again"),
            Room::Low => tracing::warn!(
                %directory, free_mib, reserve_mib,
                "the disk is nearly full: this node takes no new values; free some space, or add a storage node"
            ),
            Room::NoneLeft => tracing::error!(
                %directory, free_mib, reserve_mib,
                "the disk is almost full: this node only answers reads; free some space, or add a storage node"
            ),
        }
    }
}
