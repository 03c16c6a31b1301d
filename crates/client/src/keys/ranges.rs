//! Reads of ranges: what scans, lists, counts and the initial values of watches have in common.
//!
//! ```text
//! list ──► first_keys ─┐
//! scan ────────────────┤
//! prefixes ────────────┼──► pager ──► Source: a client, or the dispatcher of a storage node
//! initial_values ──────┘
//! ```
//!
//! Each of them is a [`RangeQuery`] that the [pager](crate::keys::pager) takes to all partitions of the range. They differ in which
//! pages they ask for next, and in what they make of the pages. A [snapshot](crate::keys::snapshot) is a source too, so they all work
//! in one.

use crate::error::Error;
use crate::keys::answer::Answer;
use crate::keys::client::Client;
use crate::keys::outcome::Found;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use types::{ErrorCode, KeyRange, Page, PageItem, PartitionId, ProtocolLevel, RangePart, RangeQuery, View};
use wire::ranges::{RangeRead, check_range};
use wire::requests::ClientOperation;

/// Sends the requests of a [`RangeReader`], and repeats each until it is settled.
pub trait Source: Send + Sync {
    /// The newest view that it knows.
    fn view(&self) -> Arc<View>;

    /// Asks the primary of the first partition. The answer may lack some of the partitions.
    fn read_range(&self, read: RangeRead) -> BoxFuture<'_, Result<Vec<RangePart>, Error>>;

    /// As [`Client::get`].
    fn read_key(&self, key: Bytes) -> BoxFuture<'_, Result<Option<Found>, Error>>;

    /// For how long a call may start again.
    fn timeout(&self) -> Duration;

    /// A number from 0 to 1, for the length of a pause.
    fn random(&self) -> f64;
}

/// Reads ranges from a [`Source`]. Cheap to clone.
#[derive(Clone)]
pub struct RangeReader {
    pub(super) source: Arc<dyn Source>,
    pub(super) hides_namespaces: bool,
    pub(super) hides_records: bool,
    pub(super) instant: Instants,
}

/// Whether the pages of one call show the same instant.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Instants {
    /// The reader sees to it.
    One,
    /// Only for lists.
    Loose,
    /// The source is a snapshot, so all pages do.
    Given,
}

impl RangeReader {
    /// A reader that shows all keys of users and namespaces.
    pub fn new(source: impl Source + 'static) -> RangeReader {
        RangeReader { source: Arc::new(source), hides_namespaces: false, hides_records: true, instant: Instants::One }
    }

    /// As [`Client::hiding_namespaces`].
    #[must_use]
    pub fn hiding_namespaces(self) -> RangeReader {
        RangeReader { hides_namespaces: true, ..self }
    }

    /// Whether all nodes know snapshots.
    pub(super) fn has_snapshots(&self) -> bool {
        self.source.view().level >= ProtocolLevel::V0_8
    }

    /// Whether a scan or a count has to find its instant.
    pub(super) fn seeks_one_instant(&self) -> bool {
        self.instant == Instants::One && self.has_snapshots()
    }

    /// The keys with a prefix, as this reader sees them.
    pub(super) fn range_of(&self, prefix: Bytes) -> KeyRange {
        KeyRange {
            hides_namespaces: self.hides_namespaces,
            hides_records: self.hides_records,
            ..KeyRange::of_prefix(prefix)
        }
    }

    /// The partitions that can have keys of the range, in ascending order. There is at least one.
    pub(super) fn partitions_of(&self, range: &KeyRange) -> Vec<PartitionId> {
        self.source.view().partition_count.partitions_of_prefix(&range.prefix).collect()
    }

    /// One page of one partition.
    pub(super) async fn page(&self, partition: PartitionId, query: RangeQuery) -> Result<Page, Error> {
        let parts = self.source.read_range(RangeRead::of_partition(partition, query)).await?;
        let part = parts.into_iter().find(|part| part.partition == partition);
        Ok(part.ok_or_else(no_partition_answered)?.page)
    }

    /// Reads a value that was too long for its page. `None` if the key has changed since the page was read.
    pub(super) async fn long_value(&self, item: &PageItem) -> Result<Option<Bytes>, Error> {
        let found = self.source.read_key(item.name.clone()).await?;
        Ok(found.filter(|found| found.version == item.seq).map(|found| found.value))
    }
}

/// A node that can serve none of the partitions must refuse the request.
pub(super) fn no_partition_answered() -> Error {
    let message = "a node has answered for none of the partitions that it was asked for".to_owned();
    Error::NotDone { code: ErrorCode::Internal, message }
}

impl Client {
    pub(super) fn range_reader(&self) -> RangeReader {
        let instant = if self.is_loose { Instants::Loose } else { Instants::One };
        RangeReader {
            source: Arc::new(self.clone()),
            hides_namespaces: self.hides_namespaces,
            hides_records: self.hides_records,
            instant,
        }
    }
}

impl Source for Client {
    fn view(&self) -> Arc<View> {
        Client::view(self)
    }

    fn read_range(&self, read: RangeRead) -> BoxFuture<'_, Result<Vec<RangePart>, Error>> {
        Box::pin(async {
            check_range(&read.query.range).map_err(|error| Error::Invalid(error.to_string()))?;
            match self.request(ClientOperation::ReadRange(Box::new(read))).await? {
                Answer::RangeParts(parts) => Ok(parts),
                other => Err(other.mismatch()),
            }
        })
    }

    fn read_key(&self, key: Bytes) -> BoxFuture<'_, Result<Option<Found>, Error>> {
        Box::pin(self.get(key))
    }

    fn timeout(&self) -> Duration {
        Client::timeout(self)
    }

    fn random(&self) -> f64 {
        self.views().random()
    }
}
