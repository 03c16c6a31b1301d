//! P74 (one request for each node): pages through a range in many partitions.
//!
//! The first pages take one request for each node. A partition that is missing in the answer is asked again, by the newest view.
//! Each later page takes a request of its own, and is read only when the caller asks for it.
//!
//! Requests run as tasks, so that their answers are taken in time while the caller is busy.

use crate::error::Error;
use crate::keys::ranges::{RangeReader, Source, no_partition_answered};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::task::JoinSet;
use types::limits::RANGE_PARTITIONS_MAX;
use types::{ErrorCode, PartitionId, RangePart, RangePurpose, RangeQuery, Seq};
use wire::ranges::RangeRead;

/// How many requests are under way at a time, unless there are more nodes. A node reads one page after the other, and the last one
/// must not time out.
const REQUESTS_MAX: usize = 32;
/// The same for a count, whose answers contain no keys.
const COUNT_REQUESTS_MAX: usize = 64;
/// Room for a few keys.
const PAGE_BYTES_MIN: usize = 256;

/// The limits of a page. Those of the query apply too.
#[derive(Clone, Copy, Debug)]
pub(super) struct PageSize {
    pub(super) records: usize,
    pub(super) bytes: usize,
}

impl PageSize {
    /// As large as the query allows.
    pub(super) const FULL: PageSize = PageSize { records: usize::MAX, bytes: usize::MAX };

    /// What to ask of each partition, if the first `records` of all partitions are wanted, and all pages together may have `bytes`.
    pub(super) fn share_of(records: usize, bytes: usize, partitions: usize) -> PageSize {
        // A partition seldom has more than twice its share.
        let generous_share = records.saturating_mul(2) / partitions + 4;
        PageSize { records: records.min(generous_share), bytes: (bytes / partitions).max(PAGE_BYTES_MIN) }
    }
}

type Answered = (RangeRead, Result<Vec<RangePart>, Error>);

/// Reads the pages of a range. Nothing is sent before the first answer is awaited.
pub struct Pager {
    source: Arc<dyn Source>,
    /// The whole range, with the limits of a full page.
    query: RangeQuery,
    requests_max: usize,
    unsent: VecDeque<RangeRead>,
    running: JoinSet<Answered>,
    /// The partitions with a page that is not requested yet, each with the name after which that page begins.
    unfinished: BTreeMap<PartitionId, Bytes>,
}

impl Pager {
    /// Asks each partition for a first page of this size.
    pub(super) fn new(reader: &RangeReader, query: RangeQuery, partitions: &[PartitionId], first: PageSize) -> Pager {
        let first_query = RangeQuery {
            records_max: query.records_max.min(first.records),
            bytes_max: query.bytes_max.min(first.bytes),
            ..query.clone()
        };
        let mut pager = Pager::without_requests(reader, query);
        pager.ask_primaries(&first_query, partitions.iter().map(|partition| (*partition, Seq(0))));
        pager
    }

    /// Sends each partition a query that reads no page, with a position.
    pub(super) fn asking(
        reader: &RangeReader,
        query: &RangeQuery,
        positions: impl IntoIterator<Item = (PartitionId, Seq)>,
    ) -> Pager {
        let mut pager = Pager::without_requests(reader, query.clone());
        pager.ask_primaries(query, positions);
        pager
    }

    fn without_requests(reader: &RangeReader, query: RangeQuery) -> Pager {
        Pager {
            source: reader.source.clone(),
            requests_max: if query.purpose == RangePurpose::Count { COUNT_REQUESTS_MAX } else { REQUESTS_MAX },
            query,
            unsent: VecDeque::new(),
            running: JoinSet::new(),
            unfinished: BTreeMap::new(),
        }
    }

    /// Reads the later pages through this reader.
    pub(super) fn continue_with(&mut self, reader: &RangeReader) {
        self.source = reader.source.clone();
    }

    pub(super) fn query(&self) -> &RangeQuery {
        &self.query
    }

    /// The partitions that [`Pager::read_on`] can continue, each with the name after which it would.
    pub(super) fn unfinished(&self) -> impl Iterator<Item = (PartitionId, &Bytes)> {
        self.unfinished.iter().map(|(partition, resume)| (*partition, resume))
    }

    /// Asks for the partition's next page, unless there is none or it was requested already.
    pub(super) fn read_on(&mut self, partition: PartitionId, records_max: usize) {
        let Some(resume) = self.unfinished.remove(&partition) else { return };
        let query =
            RangeQuery { records_max: records_max.min(self.query.records_max), ..self.query.continued(&resume) };
        self.unsent.push_back(RangeRead::of_partition(partition, query));
    }

    /// Starts as many of the requests as may run at a time.
    pub(super) fn send(&mut self) {
        while self.running.len() < self.requests_max
            && let Some(read) = self.unsent.pop_front()
        {
            let source = self.source.clone();
            self.running.spawn(async move {
                let answer = source.read_range(read.clone()).await;
                (read, answer)
            });
        }
    }

    /// The pages of the next answer. `None` if all requested pages are here. Safe to cancel.
    ///
    /// # Errors
    /// If a request has failed. The next call repeats it.
    pub(super) async fn next(&mut self) -> Result<Option<Vec<RangePart>>, Error> {
        let Some((read, answer)) = self.next_answer().await? else { return Ok(None) };
        let mut missing = BTreeMap::from_iter(read.partitions);
        let parts = answer.and_then(|parts| take_requested(parts, &mut missing));
        self.ask_primaries(&read.query, missing);
        let parts = parts?;
        for part in &parts {
            if let Some(resume) = &part.page.resume {
                self.unfinished.insert(part.partition, resume.clone());
            }
        }
        Ok(Some(parts))
    }

    /// Waits for all requested pages.
    pub(super) async fn round(&mut self) -> Result<Vec<RangePart>, Error> {
        let mut all = Vec::new();
        while let Some(parts) = self.next().await? {
            all.extend(parts);
        }
        Ok(all)
    }

    /// The next pages, for a caller that wants all of the range in no particular order. `None` at its end.
    ///
    /// # Errors
    /// If a request has failed. The next call repeats it.
    pub async fn next_of_all(&mut self) -> Result<Option<Vec<RangePart>>, Error> {
        let parts = self.next().await?;
        self.read_on_after(parts.as_deref().unwrap_or_default());
        Ok(parts)
    }

    /// Asks for the full pages that follow these.
    pub(super) fn read_on_after(&mut self, parts: &[RangePart]) {
        for part in parts {
            self.read_on(part.partition, self.query.records_max);
        }
    }

    /// Queues one request for each primary, or several if it has very many of the partitions.
    fn ask_primaries(&mut self, query: &RangeQuery, partitions: impl IntoIterator<Item = (PartitionId, Seq)>) {
        let view = self.source.view();
        let mut by_primary = BTreeMap::<_, Vec<_>>::new();
        for (partition, at) in partitions {
            let primary = view.configuration(partition).and_then(|configuration| configuration.primary());
            by_primary.entry(primary).or_default().push((partition, at));
        }
        self.requests_max = self.requests_max.max(by_primary.len());
        for group in by_primary.values().flat_map(|of_node| of_node.chunks(RANGE_PARTITIONS_MAX)) {
            self.unsent.push_back(RangeRead { query: query.clone(), partitions: group.to_vec() });
        }
    }

    async fn next_answer(&mut self) -> Result<Option<Answered>, Error> {
        // A single request needs no task, because the caller waits for it. It stays in the queue in case this call is cancelled.
        if self.running.is_empty() && self.unsent.len() == 1 {
            let answer = self.source.read_range(self.unsent[0].clone()).await;
            return Ok(self.unsent.pop_front().map(|read| (read, answer)));
        }
        self.send();
        let task_ended =
            |why| Error::NotDone { code: ErrorCode::Internal, message: format!("a page was not read: {why}") };
        self.running.join_next().await.transpose().map_err(task_ended)
    }
}

/// Keeps one part for each partition that was requested, and removes that partition from `missing`.
fn take_requested(
    mut parts: Vec<RangePart>,
    missing: &mut BTreeMap<PartitionId, Seq>,
) -> Result<Vec<RangePart>, Error> {
    parts.retain(|part| missing.remove(&part.partition).is_some());
    if parts.is_empty() { Err(no_partition_answered()) } else { Ok(parts) }
}
