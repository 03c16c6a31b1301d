//! Finds a snapshot's instant. The first round takes a position in each partition. The second asks whether the range has changed
//! since (P75, lists). If it has, the next attempts pause the writers between the rounds (P97, pauses).

use super::registration::Registration;
use super::source::{Location, Positions};
use crate::error::Error;
use crate::keys::pager::Pager;
use crate::keys::ranges::RangeReader;
use crate::keys::watch::LogPosition;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::limits::{PAUSE_TICKS_MAX, PRIMARY_TICK};
use types::{ErrorCode, KeyRange, PartitionId, RangePart, RangePurpose, RangeQuery, RangeSnapshotId, Seq};

/// A pause ends with its check. These limits only matter if that is late: they bound what a slow or dead reader costs the writers.
const FIRST_PAUSE_MIN: Duration = Duration::from_millis(100);
/// The first limit is this many times the attempt before it, and each further one this many times the last.
const PAUSE_GROWTH: u32 = 4;

pub(super) fn positions_of(parts: &[RangePart]) -> impl Iterator<Item = (PartitionId, LogPosition)> {
    parts.iter().map(|part| (part.partition, LogPosition { seq: part.page.at, boot: part.page.boot }))
}

pub(in crate::keys) struct Opened {
    pub(in crate::keys) location: Arc<Location>,
    pub(in crate::keys) registration: Registration,
}

impl RangeReader {
    /// Tries until the source's timeout.
    pub(in crate::keys) async fn open_snapshot(&self, range: &KeyRange) -> Result<Opened, Error> {
        self.open_snapshot_after(range, Duration::ZERO).await
    }

    /// For a reader whose slowest attempt without a snapshot has taken `slowest`. That attempt has waited for the locks of transactions,
    /// and a pause has to outlast such waits. An opening without a pause doesn't wait, so it can't tell how long they are.
    pub(in crate::keys) async fn open_snapshot_after(
        &self,
        range: &KeyRange,
        slowest: Duration,
    ) -> Result<Opened, Error> {
        let (began, mut pause) = (Instant::now(), Duration::ZERO);
        loop {
            let pause_ticks = (pause.div_duration_f64(PRIMARY_TICK).ceil() as u32).min(PAUSE_TICKS_MAX);
            if let Some(opened) = self.try_open_snapshot(range, pause_ticks, None).await? {
                return Ok(opened);
            }
            if pause_ticks > 0 && began.elapsed() >= self.source.timeout() {
                let message = "the keys could not be held still for a snapshot, because a node or its disk is too slow; see dhtctl status";
                return Err(Error::NotDone { code: ErrorCode::Unavailable, message: message.to_owned() });
            }
            let last = if pause.is_zero() { began.elapsed().max(slowest) } else { pause };
            pause = (PAUSE_GROWTH * last).clamp(FIRST_PAUSE_MIN, PAUSE_TICKS_MAX * PRIMARY_TICK);
        }
    }

    /// `None` if the range has changed during the attempt, or since the `earlier` positions.
    pub(super) async fn try_open_snapshot(
        &self,
        range: &KeyRange,
        pause_ticks: u32,
        earlier: Option<&Positions>,
    ) -> Result<Option<Opened>, Error> {
        let partitions = self.partitions_of(range);
        let registration = Registration::new(self, range)?;
        let snapshot = Some(registration.id);
        let query = RangeQuery { snapshot, pause_ticks, ..RangeQuery::new(range.clone(), RangePurpose::Open) };
        // The first partition says when it is this reader's turn to pause.
        let (gate, others) = partitions.split_at(usize::from(pause_ticks > 0));
        let mut positions = Positions::new();
        for group in [gate, others] {
            let parts = Pager::asking(self, &query, group.iter().map(|id| (*id, Seq(0)))).round().await?;
            if parts.iter().any(|part| part.has_changed) {
                return Ok(None);
            }
            positions.extend(positions_of(&parts));
        }
        let needs_check = partitions.len() > 1 || pause_ticks > 0 || earlier.is_some();
        if needs_check && self.has_changed(range.clone(), earlier.unwrap_or(&positions), snapshot).await? {
            return Ok(None);
        }
        let location = Arc::new(Location { id: registration.id, range: range.clone(), positions });
        Ok(Some(Opened { location, registration }))
    }

    /// The second round: whether a partition has changed the range since its position.
    pub(in crate::keys) async fn has_changed(
        &self,
        range: KeyRange,
        since: &Positions,
        snapshot: Option<RangeSnapshotId>,
    ) -> Result<bool, Error> {
        let query = RangeQuery { snapshot, ..RangeQuery::new(range, RangePurpose::Check) };
        let mut pager =
            Pager::asking(self, &query, since.iter().map(|(partition, position)| (*partition, position.seq)));
        let mut has_changed = false;
        while let Some(checks) = pager.next().await? {
            has_changed |= checks.iter().any(|check| check.has_changed);
            // Other partitions may wait long for locks. A snapshot's check goes on, because it ends their pauses.
            if has_changed && snapshot.is_none() {
                break;
            }
        }
        Ok(has_changed)
    }
}
