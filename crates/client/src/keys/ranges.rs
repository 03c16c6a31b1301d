//! P74 (one request for each node): reads a page of each of many partitions.

use crate::error::Error;
use crate::keys::answer::Answer;
use crate::keys::client::Client;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeMap;
use types::limits::RANGE_PARTITIONS_MAX;
use types::{ErrorCode, KeyRange, PageQuery, PartitionId, RangePart, RangePurpose, RangeQuery, Seq};
use wire::error_texts::is_unknown_operation;
use wire::ranges::{RangeRead, check_range};
use wire::requests::{ClientOperation, ExpiredKeys};

/// How many requests are under way at a time, unless there are more nodes. A node reads one page after the other, and the last one
/// must not time out.
const REQUESTS_MAX: usize = 32;

/// How many records to ask of each partition, if the first `wanted` of all are needed. Seldom does one have more of them.
pub(crate) fn share_of(wanted: usize, partitions: usize) -> usize {
    wanted.min(wanted.saturating_mul(2) / partitions + 4)
}

impl Client {
    /// The keys with a prefix, as this client sees them.
    pub(crate) fn range_of(&self, prefix: Bytes) -> KeyRange {
        let mut range = KeyRange::of_prefix(prefix);
        range.hides_namespaces = self.hides_namespaces;
        range
    }

    /// One part for each of these partitions, in no particular order.
    pub(crate) async fn read_partitions(
        &self,
        query: &RangeQuery,
        partitions: &[PartitionId],
    ) -> Result<Vec<RangePart>, Error> {
        self.read_from(query, partitions.iter().map(|id| (*id, Seq(0))).collect()).await
    }

    /// The same with the position that a [check](RangePurpose::Check) needs of each.
    pub(crate) async fn read_from(
        &self,
        query: &RangeQuery,
        mut open: BTreeMap<PartitionId, Seq>,
    ) -> Result<Vec<RangePart>, Error> {
        check_range(&query.range).map_err(|error| Error::Invalid(error.to_string()))?;
        let mut parts = Vec::with_capacity(open.len());
        while !open.is_empty() {
            let (view, mut by_primary) = (self.view(), BTreeMap::<_, Vec<_>>::new());
            for (id, at) in &open {
                by_primary.entry(view.configuration(*id).and_then(|it| it.primary())).or_default().push((*id, *at));
            }
            let groups = by_primary.values().flat_map(|of_node| of_node.chunks(RANGE_PARTITIONS_MAX));
            let reads: Vec<_> = groups.map(|group| self.read_group(query, group)).collect();
            let answered = stream::iter(reads).buffer_unordered(REQUESTS_MAX.max(by_primary.len()));
            let (before, answered) = (parts.len(), answered.try_concat().await?);
            parts.extend(answered.into_iter().filter(|part: &RangePart| open.remove(&part.partition).is_some()));
            if parts.len() == before {
                let message = "a node has answered for none of the partitions that it was asked for".to_owned();
                return Err(Error::NotDone { code: ErrorCode::Internal, message });
            }
        }
        Ok(parts)
    }

    /// Some of the partitions may be missing in the answer.
    async fn read_group(&self, query: &RangeQuery, group: &[(PartitionId, Seq)]) -> Result<Vec<RangePart>, Error> {
        let read = RangeRead { query: query.clone(), partitions: group.to_vec() };
        match self.request(ClientOperation::ReadRange(Box::new(read))).await {
            Ok(Answer::RangeParts(parts)) => Ok(parts),
            Ok(other) => Err(other.mismatch()),
            Err(Error::Invalid(why)) if is_unknown_operation(ErrorCode::Invalid, &why) => {
                let old = query.to_page_query().ok_or(Error::Invalid(why))?;
                let reads: Vec<_> =
                    group.iter().map(|(id, _)| self.read_at_old_node(query, old.clone(), *id)).collect();
                Box::pin(stream::iter(reads).buffer_unordered(REQUESTS_MAX).try_collect()).await
            }
            Err(error) => Err(error),
        }
    }

    async fn read_at_old_node(&self, query: &RangeQuery, old: PageQuery, id: PartitionId) -> Result<RangePart, Error> {
        let expired = if query.purpose == RangePurpose::Count { ExpiredKeys::Skip } else { ExpiredKeys::Delete };
        let mut page = self.page_with(id, old, expired).await?;
        page.items.retain(|item| query.range.contains(&item.name));
        Ok(RangePart::new(id, page))
    }
}
