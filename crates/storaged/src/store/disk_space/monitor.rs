//! Measures the free space of all volumes that the node writes to, until the node ends.

use super::volumes::{Layout, Volume, Volumes};
use super::{DiskSpace, Room, thresholds};
use crate::basics::error::Error;
use daemon::health::{Health, Source};
use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;

const MEASURE_EVERY: Duration = Duration::from_millis(500);
/// How often to measure when less than twice the reserve is free. Even in this time, a fast disk writes tens of MiB.
const MEASURE_CLOSELY_EVERY: Duration = Duration::from_millis(100);

pub(crate) struct DiskMonitor {
    layout: Arc<Layout>,
    space: Arc<watch::Sender<DiskSpace>>,
    reusable_bytes: Arc<AtomicU64>,
}

impl DiskMonitor {
    /// Measures for the first time, so that the node never takes values that it has no space for.
    ///
    /// # Errors
    /// [`Error::System`] if the free space can't be measured.
    pub(crate) async fn begin(layout: Arc<Layout>, space: Arc<watch::Sender<DiskSpace>>) -> Result<DiskMonitor, Error> {
        let monitor = DiskMonitor { layout, space, reusable_bytes: Arc::default() };
        let measured = monitor.measure().await?;
        monitor.note(measured);
        Ok(monitor)
    }

    /// Subscribes to this node's measurements, and to the viewleaders' reports about other nodes.
    pub(crate) fn space(&self) -> watch::Receiver<DiskSpace> {
        self.space.subscribe()
    }

    pub(crate) fn layout(&self) -> Arc<Layout> {
        self.layout.clone()
    }

    /// The counter for the unused space in the store's files.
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
                    pause = self.note(measured);
                    is_known = true;
                }
                // The last measurement stays valid.
                Err(error) if is_known => {
                    tracing::warn!(%error, "the free disk space is unknown");
                    is_known = false;
                }
                Err(_) => {}
            }
        }
    }

    async fn measure(&self) -> Result<Volumes, Error> {
        let (layout, before) = (self.layout.clone(), self.space.borrow().volumes.clone());
        crate::store::disk::blocking(move || layout.measure(&before)).await
    }

    /// Stores a measurement, and wakes the subscribers if the level has changed. Returns the time until the next measurement.
    fn note(&self, volumes: Volumes) -> Duration {
        let before = self.space.borrow().here;
        let (now, fullest) = fullest(&volumes, before, self.reusable_bytes.load(Ordering::Relaxed));
        metrics::gauge!("storaged_disk_free_bytes").set(fullest.free_bytes as f64);
        metrics::gauge!("storaged_disk_reserve_bytes").set(fullest.reserve_bytes as f64);
        if now != before {
            log_change(now, fullest);
        }
        let is_close = volumes.all().iter().any(|volume| volume.free_bytes / 2 < volume.reserve_bytes);
        let of_store = [&volumes.state, &volumes.tree, &volumes.long_values];
        let is_only_log_full = now == Room::NoneLeft && of_store.iter().all(|volume| volume.room < Room::NoneLeft);
        self.space.send_if_modified(|space| {
            let has_changed = (space.here, space.is_only_log_full) != (now, is_only_log_full);
            (space.here, space.is_only_log_full, space.volumes) = (now, is_only_log_full, volumes);
            has_changed
        });
        if is_close { MEASURE_CLOSELY_EVERY } else { MEASURE_EVERY }
    }
}

/// The fullest volume, and its level. Space that the store can reuse counts only on the store's own volumes.
fn fullest(volumes: &Volumes, before: Room, reusable_bytes: u64) -> (Room, &Volume) {
    let room = |volume: &Volume| {
        let has_store = volumes.of_store().iter().any(|of_store| of_store.device == volume.device);
        match volume.room {
            Room::Low if has_store && reusable_bytes >= volume.reserve_bytes / 2 => {
                thresholds::room(before, volume.free_bytes, volume.reserve_bytes / 2).min(Room::Low)
            }
            measured => measured,
        }
    };
    let all = volumes.all().into_iter();
    let fullest = all.min_by_key(|volume| (Reverse(room(volume)), volume.bytes_beyond_reserve()));
    let fullest = fullest.unwrap_or(&volumes.data_dir);
    (room(fullest), fullest)
}

fn log_change(now: Room, volume: &Volume) {
    let directory = volume.folder.display();
    let (free_mib, reserve_mib) = (volume.free_bytes >> 20, volume.reserve_bytes >> 20);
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

#[cfg(test)]
mod tests {
    use super::*;

    /// P63 (honest repairs). Guards against a full volume that goes unnoticed because another one has fewer free bytes, or because
    /// deleted keys have left room on another one.
    #[test]
    fn each_volume_keeps_its_own_reserve() {
        let volume = |device, free_bytes, reserve_bytes| {
            let room = thresholds::room(Room::Enough, free_bytes, reserve_bytes);
            Volume { device, free_bytes, reserve_bytes, room, ..Volume::default() }
        };
        let room = |log, long_values, reusable_bytes| {
            let volumes = Volumes { log, long_values, ..Volumes::default() };
            fullest(&volumes, Room::Enough, reusable_bytes).0
        };
        assert_eq!(room(volume(1, 100, 40), volume(2, 800, 1_000), 0), Room::Low);
        assert_eq!(room(volume(1, 100, 40), volume(2, 800, 1_000), 500), Room::Enough);
        assert_eq!(room(volume(1, 30, 40), volume(2, 5_000, 1_000), 500), Room::Low);
    }
}
