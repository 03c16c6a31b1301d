//! A source whose pages all show one snapshot.

use crate::error::Error;
use crate::keys::outcome::Found;
use crate::keys::ranges::{Instants, RangeReader, Source, no_partition_answered};
use crate::keys::watch::LogPosition;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use types::limits::VALUE_BYTES_MAX;
use types::{KeyRange, PartitionId, RangePart, RangeQuery, RangeSnapshotId, View};
use wire::ranges::RangeRead;

/// Where each partition was.
pub(in crate::keys) type Positions = BTreeMap<PartitionId, LogPosition>;

/// What a request needs to find an open snapshot.
#[derive(Debug)]
pub(in crate::keys) struct Location {
    pub(super) id: RangeSnapshotId,
    pub(super) range: KeyRange,
    pub(super) positions: Positions,
}

struct InSnapshot {
    outside: Arc<dyn Source>,
    location: Arc<Location>,
}

impl RangeReader {
    pub(in crate::keys) fn in_snapshot(&self, location: &Arc<Location>) -> RangeReader {
        let source = Arc::new(InSnapshot { outside: self.source.clone(), location: location.clone() });
        RangeReader { source, instant: Instants::Given, ..*self }
    }
}

impl Source for InSnapshot {
    fn view(&self) -> Arc<View> {
        self.outside.view()
    }

    fn read_range(&self, mut read: RangeRead) -> BoxFuture<'_, Result<Vec<RangePart>, Error>> {
        let Location { id, range, positions } = &*self.location;
        if !range.covers(&read.query.range) {
            let [asked, own] =
                [&read.query.range, range].map(|range| String::from_utf8_lossy(&range.prefix).into_owned());
            let why = format!(
                "{asked:?} is outside the snapshot of {own:?}; give whole keys, and prefixes that begin with the snapshot's"
            );
            return Box::pin(std::future::ready(Err(Error::Invalid(why))));
        }
        read.query.snapshot = Some(*id);
        for (partition, at) in &mut read.partitions {
            *at = positions.get(partition).copied().unwrap_or_default().seq;
        }
        self.outside.read_range(read)
    }

    fn read_key(&self, key: Bytes) -> BoxFuture<'_, Result<Option<Found>, Error>> {
        let partition = self.view().partition_of(&key);
        let mut query = RangeQuery { bytes_max: VALUE_BYTES_MAX, ..RangeQuery::of_key(key) };
        query.range = query.range.hiding_like(&self.location.range);
        Box::pin(async move {
            let part = self.read_range(RangeRead::of_partition(partition, query)).await?.pop();
            let item = part.ok_or_else(no_partition_answered)?.page.items.pop();
            Ok(item.map(|item| Found { value: item.value.unwrap_or_default(), version: item.seq }))
        })
    }

    fn timeout(&self) -> Duration {
        self.outside.timeout()
    }

    fn random(&self) -> f64 {
        self.outside.random()
    }
}
