//! Lets a front read ranges with the client library's code. The requests go through the dispatcher, on behalf of the front's client.

use crate::call::{Dispatcher, Patience};
use crate::operation::Operation;
use crate::response::Failure;
use bytes::Bytes;
use client::ranges::{RangeReader, Source};
use client::{Error, Found};
use daemon::gate::Principal;
use futures::future::BoxFuture;
use replcore::Answer;
use std::sync::Arc;
use std::time::Duration;
use types::{ErrorCode, OnFailure, OperationResult, RangePart, Transaction, View};
use wire::ranges::RangeRead;

impl Dispatcher {
    /// A reader with the principal's permissions. It leaves out the keys of etcd namespaces, unless a prefix names them. `patience`
    /// is asked before each request.
    ///
    /// # Errors
    /// [`ErrorCode::Unavailable`] until the node is accepted.
    pub fn range_reader(
        self: &Arc<Dispatcher>,
        principal: Principal,
        patience: impl Fn() -> Patience + Send + Sync + 'static,
    ) -> Result<RangeReader, Failure> {
        let first_view = self.node.status().ok_or_else(Failure::not_accepted)?.view;
        let source = ThroughDispatcher { dispatcher: self.clone(), principal, patience, first_view };
        Ok(RangeReader::new(source).hiding_namespaces())
    }

    /// One of the transactions of [`RangeReader::delete_prefix`].
    ///
    /// # Errors
    /// If the call fails.
    pub async fn delete_keys(
        &self,
        principal: &Principal,
        deletes: Transaction,
        patience: Patience,
    ) -> Result<Vec<OperationResult>, Error> {
        match self.call(principal, Operation::Transact(deletes, OnFailure::Cancel), patience).await.result? {
            Answer::Transacted { outcome, .. } => Ok(outcome.results),
            _ => Err(another_kind()),
        }
    }
}

struct ThroughDispatcher<P> {
    dispatcher: Arc<Dispatcher>,
    principal: Principal,
    patience: P,
    first_view: Arc<View>,
}

impl<P: Fn() -> Patience> ThroughDispatcher<P> {
    async fn call(&self, operation: Operation) -> Result<Answer, Failure> {
        self.dispatcher.call(&self.principal, operation, (self.patience)()).await.result
    }
}

impl<P: Fn() -> Patience + Send + Sync> Source for ThroughDispatcher<P> {
    fn view(&self) -> Arc<View> {
        self.dispatcher.node.status().map_or_else(|| self.first_view.clone(), |status| status.view)
    }

    fn read_range(&self, read: RangeRead) -> BoxFuture<'_, Result<Vec<RangePart>, Error>> {
        Box::pin(async {
            match self.call(Operation::ReadRange(Box::new(read))).await? {
                Answer::RangeParts(parts) => Ok(parts),
                _ => Err(another_kind()),
            }
        })
    }

    fn read_key(&self, key: Bytes) -> BoxFuture<'_, Result<Option<Found>, Error>> {
        Box::pin(async {
            match self.call(Operation::Get(key)).await? {
                Answer::Found(record) => Ok(Some(Found { value: record.value, version: record.seq })),
                Answer::NotFound => Ok(None),
                _ => Err(another_kind()),
            }
        })
    }

    fn timeout(&self) -> Duration {
        (self.patience)().answer
    }

    fn random(&self) -> f64 {
        fastrand::f64()
    }
}

fn another_kind() -> Error {
    Failure::new(ErrorCode::Internal, "a node gave an answer of another kind; this is a bug").into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster_client::ClusterClient;
    use crate::node::{KeyCount, Node, Peer, Status};
    use crate::response::{Response, ResponseSlot};
    use daemon::gate::Gate;
    use futures::FutureExt;
    use std::collections::BTreeSet;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
    use types::{ClusterId, Configuration, Epoch, NodeId, Page, PageItem, PartitionCount, PartitionId, Seq};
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
        let dispatcher = Arc::new(Dispatcher::new(node.clone(), cluster, 7));
        let mut search = dispatcher.range_reader(principal, move || patience).unwrap().names(Bytes::new(), None);
        let mut keys = Vec::new();
        while let Some(parts) = search.next_of_all().await.map_err(|error| Failure::from(error).code)? {
            keys.extend(parts.into_iter().flat_map(|part| part.page.items).map(|item| item.name));
        }
        keys.sort_unstable();
        Ok((String::from_utf8(keys.concat()).unwrap(), node.requests.load(Relaxed)))
    }

    /// Guards against a partition that counts as empty because its node has left it out, or has failed.
    #[tokio::test(start_paused = true)]
    async fn each_partition_is_read_once_or_the_search_fails() {
        let all_with = |requests| Ok(("01234567".to_owned(), requests));
        assert_eq!(search(|parts| Ok(Answer::RangeParts(parts))).await, all_with(2));
        assert_eq!(search(|parts| Ok(Answer::RangeParts(parts[..1].to_vec()))).await, all_with(5));
        assert_eq!(search(|_| Ok(Answer::RangeParts(Vec::new()))).await, Err(ErrorCode::Internal));
        assert_eq!(search(|_| Err(Failure::new(ErrorCode::Unavailable, ""))).await, Err(ErrorCode::Unavailable));
    }
}
