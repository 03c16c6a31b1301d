//! P74 (one request for each node): finds the names of the keys with a prefix. Like any scan, it is no snapshot.
//!
//! Each primary is asked once for the first pages of all its partitions. A partition is asked alone if it has further pages, if
//! it is missing in that answer, or if its primary is of version 0.6.

use crate::call::{Dispatcher, Patience};
use crate::operation::Operation;
use crate::response::Failure;
use bytes::Bytes;
use daemon::gate::Principal;
use futures::future::try_join_all;
use replcore::Answer;
use std::collections::{BTreeMap, VecDeque};
use types::limits::{PAGE_RECORDS_MAX, RANGE_ANSWER_BYTES, RANGE_PARTITIONS_MAX};
use types::{ErrorCode, KeyRange, Page, PartitionId, RangePurpose, RangeQuery};
use wire::error_texts::is_unknown_operation;

/// Approximate bytes of keys on one page.
const PAGE_BYTES_MAX: usize = 128 << 10;
/// How many partitions are asked together in one round, and how many alone. These bound the memory of a round.
const TOGETHER_MAX: usize = 1024;
const ALONE_MAX: usize = 32;

/// A search that proceeds in rounds. It leaves out the keys of etcd namespaces, unless the prefix names them.
pub struct KeySearch<'a> {
    dispatcher: &'a Dispatcher,
    principal: &'a Principal,
    prefix: Bytes,
    after: Bytes,
    /// Most keys on a first page, and on a later one.
    first_keys_max: usize,
    keys_max: usize,
    together: Vec<PartitionId>,
    alone: VecDeque<NextPage>,
}

struct NextPage {
    partition: PartitionId,
    after: Bytes,
    keys_max: usize,
}

type Pages = Result<Vec<(PartitionId, Page)>, Failure>;

impl<'a> KeySearch<'a> {
    /// Searches these partitions for all keys with the prefix.
    pub fn new(
        dispatcher: &'a Dispatcher,
        principal: &'a Principal,
        prefix: Bytes,
        partitions: impl IntoIterator<Item = PartitionId>,
    ) -> KeySearch<'a> {
        KeySearch {
            dispatcher,
            principal,
            prefix,
            after: Bytes::new(),
            first_keys_max: PAGE_RECORDS_MAX,
            keys_max: PAGE_RECORDS_MAX,
            together: partitions.into_iter().collect(),
            alone: VecDeque::new(),
        }
    }

    /// Begins after this key, with pages for a caller that needs only the first `wanted` keys. It calls [`KeySearch::end_at`]
    /// once it has so many.
    #[must_use]
    pub fn first_after(self, after: Bytes, wanted: usize) -> KeySearch<'a> {
        let keys_max = wanted.clamp(1, PAGE_RECORDS_MAX);
        // A partition seldom has more than twice its share.
        let first_keys_max = keys_max.min(2 * keys_max / self.together.len().max(1) + 4);
        KeySearch { after, first_keys_max, keys_max, ..self }
    }

    /// Skips the pages that can only have keys after this one.
    pub fn end_at(&mut self, key: &[u8]) {
        self.alone.retain(|next| *next.after < *key);
    }

    /// More keys, as one list for each partition that was read. `None` at the end. A key keeps the whole message that it arrived
    /// in, so copy the keys that you keep.
    ///
    /// # Errors
    /// The first call that has failed. The search can't continue then.
    pub async fn next_round(&mut self, patience: Patience) -> Result<Option<Vec<Vec<Bytes>>>, Failure> {
        let together = self.together.split_off(self.together.len().saturating_sub(TOGETHER_MAX));
        let mut pages = if together.len() > 1 { self.read_together(&together, patience).await? } else { Vec::new() };
        pages.sort_unstable_by_key(|(partition, _)| *partition);
        let is_missing = |id: &PartitionId| pages.binary_search_by_key(id, |(partition, _)| *partition).is_err();
        let first_page = |partition| NextPage { partition, after: self.after.clone(), keys_max: self.first_keys_max };
        self.alone.extend(together.into_iter().filter(is_missing).map(first_page));
        if pages.is_empty() {
            let alone: Vec<_> = self.alone.drain(..self.alone.len().min(ALONE_MAX)).collect();
            pages = try_join_all(alone.into_iter().map(|next| self.read_alone(next, patience))).await?;
        }
        let keys_of = |(partition, page): (PartitionId, Page)| {
            self.alone.extend(page.resume.map(|after| NextPage { partition, after, keys_max: self.keys_max }));
            page.items.into_iter().map(|item| item.name).collect()
        };
        Ok((!pages.is_empty()).then(|| pages.into_iter().map(keys_of).collect()))
    }

    /// The first pages of some of these partitions.
    async fn read_together(&self, partitions: &[PartitionId], patience: Patience) -> Pages {
        let mut query =
            RangeQuery::new(KeyRange::of_prefix(self.prefix.clone()).after(&self.after), RangePurpose::Scan);
        (query.range.hides_namespaces, query.names_only, query.records_max) = (true, true, self.first_keys_max);
        query.bytes_max = PAGE_BYTES_MAX.min(RANGE_ANSWER_BYTES / partitions.len());
        let (status, mut by_primary) = (self.dispatcher.node.status(), BTreeMap::<_, Vec<_>>::new());
        for &partition in partitions {
            let primary = status.as_ref().and_then(|status| status.view.configuration(partition)?.primary());
            by_primary.entry(primary).or_default().push(partition);
        }
        let groups = by_primary.values().flat_map(|of_node| of_node.chunks(RANGE_PARTITIONS_MAX));
        let reads: Vec<_> = groups.map(|group| self.read_group(query.clone(), group, patience)).collect();
        Ok(try_join_all(reads).await?.into_iter().flatten().collect())
    }

    async fn read_group(&self, query: RangeQuery, group: &[PartitionId], patience: Patience) -> Pages {
        let read = Operation::ReadRange(Box::new(query), group.to_vec());
        match self.dispatcher.call(self.principal, read, patience).await.result {
            Ok(Answer::RangeParts(parts)) => Ok(parts.into_iter().map(|part| (part.partition, part.page)).collect()),
            Err(failure) if is_unknown_operation(failure.code, &failure.message) => Ok(Vec::new()),
            other => Err(failure_of(other)),
        }
    }

    async fn read_alone(&self, next: NextPage, patience: Patience) -> Result<(PartitionId, Page), Failure> {
        let NextPage { partition, after, keys_max } = next;
        let prefix = self.prefix.clone();
        let list = Operation::List { partition, prefix, after, keys_max, bytes_max: PAGE_BYTES_MAX };
        match self.dispatcher.call(self.principal, list, patience).await.result {
            Ok(Answer::Page(page)) => Ok((partition, page)),
            other => Err(failure_of(other)),
        }
    }
}

fn failure_of(unwanted: Result<Answer, Failure>) -> Failure {
    let other_kind = || Failure::new(ErrorCode::Internal, "a node gave an answer of another kind; this is a bug");
    unwanted.err().unwrap_or_else(other_kind)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster_client::ClusterClient;
    use crate::node::{KeyCount, Node, Peer, Status};
    use crate::response::{Response, ResponseSlot};
    use daemon::gate::Gate;
    use futures::future::{BoxFuture, FutureExt};
    use std::collections::BTreeSet;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
    use std::time::Duration;
    use types::{ClusterId, Configuration, Epoch, NodeId, PageItem, PartitionCount, RangePart, Seq, View};
    use wire::requests::ClientOperation;

    /// Two nodes with four partitions each. A partition has one key, its number.
    struct TwoNodes {
        /// What the second node makes of the parts of an answer.
        second: fn(Vec<RangePart>) -> Result<Answer, Failure>,
        requests: AtomicUsize,
    }

    fn page_of(partition: PartitionId) -> Page {
        let item = PageItem { name: partition.0.to_string().into(), seq: Seq(1), value: None, lifetime: None };
        Page { items: vec![item], at: Seq(1), ..Page::default() }
    }

    impl Node for TwoNodes {
        fn status(&self) -> Option<Status> {
            let mut view = View::new(ClusterId(1), PartitionCount::new(8).unwrap(), 1);
            let at = |node| Arc::new(Configuration { replicas: vec![NodeId(node)], ..Configuration::default() });
            view.configurations = (0..8).map(|partition| at(1 + partition % 2)).collect();
            Some(Status { node: NodeId(1), view: Arc::new(view), uptime: Duration::ZERO })
        }

        fn attempt(&self, _: &Principal, asked: ClientOperation, _: Duration, slot: ResponseSlot) -> BoxFuture<'_, ()> {
            self.requests.fetch_add(1, Relaxed);
            let result = match asked {
                ClientOperation::ReadRange(read) => {
                    let parts = read.partitions.iter().map(|(id, _)| RangePart::new(*id, page_of(*id))).collect();
                    if read.partitions[0].0.0 % 2 == 0 { Ok(Answer::RangeParts(parts)) } else { (self.second)(parts) }
                }
                ClientOperation::Scan(partition, ..) => Ok(Answer::Page(page_of(partition))),
                other => panic!("{other:?}"),
            };
            slot.fill(Response { node: NodeId(1), result });
            async {}.boxed()
        }

        fn newer_view(&self, _: Epoch) -> BoxFuture<'_, ()> {
            std::future::pending().boxed()
        }

        fn now_ms(&self) -> u64 {
            1
        }

        fn peers(&self) -> Vec<Peer> {
            Vec::new()
        }

        fn count_keys(&self, _: BTreeSet<PartitionId>) -> BoxFuture<'_, KeyCount> {
            async { KeyCount::default() }.boxed()
        }
    }

    /// All keys in order, and the number of requests.
    async fn search(second: fn(Vec<RangePart>) -> Result<Answer, Failure>) -> Result<(String, usize), ErrorCode> {
        let node = Arc::new(TwoNodes { second, requests: AtomicUsize::new(0) });
        let cluster = ClusterClient::new(node.clone(), tokio::sync::watch::channel(Vec::new()).1, Default::default());
        let gate = Gate::new(tokio::sync::watch::channel(Arc::default()).1, |_| None, Default::default());
        let principal = gate.principal(&Default::default(), &Default::default()).unwrap();
        let patience = Patience { retries: Duration::from_secs(1), answer: Duration::from_secs(1), is_optional: false };
        let dispatcher = Dispatcher::new(node.clone(), cluster, 7);
        let mut search = KeySearch::new(&dispatcher, &principal, Bytes::new(), (0..8).map(PartitionId));
        let mut keys = Vec::new();
        while let Some(found) = search.next_round(patience).await.map_err(|failure| failure.code)? {
            keys.extend(found.into_iter().flatten());
        }
        keys.sort_unstable();
        Ok((String::from_utf8(keys.concat()).unwrap(), node.requests.load(Relaxed)))
    }

    /// Guards against a partition that counts as empty because its node is of version 0.6, has left it out, or has failed.
    #[tokio::test(start_paused = true)]
    async fn each_partition_is_read_once_or_the_search_fails() {
        let all_with = |requests| Ok(("01234567".to_owned(), requests));
        assert_eq!(search(|parts| Ok(Answer::RangeParts(parts))).await, all_with(2));
        assert_eq!(search(|parts| Ok(Answer::RangeParts(parts[1..].to_vec()))).await, all_with(3));
        assert_eq!(search(|_| Err(Failure::new(ErrorCode::Invalid, "the operation is missing"))).await, all_with(6));
        assert_eq!(search(|_| Err(Failure::new(ErrorCode::Unavailable, ""))).await, Err(ErrorCode::Unavailable));
    }
}
