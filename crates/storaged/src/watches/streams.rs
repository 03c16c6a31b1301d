//! The streams behind `Kv.Watch` and `Kv.WatchMany`: they hand a client's subscriptions to the shards, and send what those report.

use super::feeds::FeedInput;
use super::outbox::Outbox;
use super::watcher::{Filter, Subscription, Watcher, new_id};
use daemon::gate::Principal;
use futures::{Stream, StreamExt, stream};
use std::collections::HashMap;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::time::MissedTickBehavior;
use tonic::Status;
use types::access::Action;
use types::{BootId, ClusterId, ErrorCode, PartitionId, Seq, View};
use wire::timing::WATCH_PROGRESS_EVERY;
use wire::v1;
use wire::v1::watch_order::Order;

const TOO_MANY: &str = "the node has no memory for another watch; close some, watch a shorter prefix instead of many, or raise its --memory";

/// The node, as streams use it.
pub trait WatchHost: Send + Sync + 'static {
    /// The newest one.
    fn view(&self) -> Arc<View>;
    /// Passes the input to the [feeds](super::WatchFeeds) that it concerns. They get all inputs of a stream in order.
    fn send(&self, input: FeedInput) -> impl Future<Output = ()> + Send;
}

/// A client's watched changes, as batches.
pub struct WatchStream<Host> {
    outbox: Arc<Outbox>,
    host: Arc<Host>,
}

impl<Host: WatchHost> WatchStream<Host> {
    /// Begins the one watch that the first message asks for.
    ///
    /// # Errors
    /// If that message is missing or wrong, or the watch is refused.
    pub async fn single(
        host: Arc<Host>,
        principal: Principal,
        mut requests: impl Stream<Item = Result<v1::WatchRequest, Status>> + Send + Unpin + 'static,
    ) -> Result<WatchStream<Host>, Status> {
        let first = requests.next().await.ok_or_else(|| Status::invalid_argument("the first message is missing"))??;
        let mut session = Session::new(host, principal, false);
        session.open(0, &first).map_err(|(code, why)| match code {
            ErrorCode::Refused => Status::permission_denied(why),
            ErrorCode::Overloaded => Status::resource_exhausted(why),
            ErrorCode::WrongCluster => Status::failed_precondition(why),
            _ => Status::invalid_argument(why),
        })?;
        let order = |request| v1::WatchOrder { watch: 0, order: Some(Order::Subscribe(request)) };
        Ok(session.start(stream::iter([Ok(first)]).chain(requests).map(move |request| request.map(order))))
    }

    /// Begins a stream for any number of watches.
    pub fn shared(
        host: Arc<Host>,
        principal: Principal,
        orders: impl Stream<Item = Result<v1::WatchOrder, Status>> + Send + 'static,
    ) -> WatchStream<Host> {
        Session::new(host, principal, true).start(orders)
    }
}

/// The task behind a stream.
struct Session<Host> {
    host: Arc<Host>,
    principal: Principal,
    outbox: Arc<Outbox>,
    /// By the client's numbers.
    watchers: HashMap<u64, Arc<Watcher>>,
}

impl<Host: WatchHost> Session<Host> {
    fn new(host: Arc<Host>, principal: Principal, is_shared: bool) -> Session<Host> {
        Session { host, principal, outbox: Arc::new(Outbox::new(new_id(), is_shared)), watchers: HashMap::new() }
    }

    fn start(self, orders: impl Stream<Item = Result<v1::WatchOrder, Status>> + Send + 'static) -> WatchStream<Host> {
        let stream = WatchStream { outbox: self.outbox.clone(), host: self.host.clone() };
        tokio::spawn(self.run(orders));
        stream
    }

    /// Runs until the client has gone.
    async fn run(mut self, orders: impl Stream<Item = Result<v1::WatchOrder, Status>>) {
        let (mut orders, mut progress) = (pin!(orders), tokio::time::interval(WATCH_PROGRESS_EVERY));
        progress.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !self.outbox.is_gone() && (self.outbox.is_shared || !self.watchers.is_empty()) {
            tokio::select! {
                order = orders.next(), if self.outbox.takes_subscriptions() => match order {
                    Some(Ok(order)) => self.obey(order).await,
                    // A client that closes its side wants no more changes either.
                    Some(Err(_)) | None => break,
                },
                () = self.principal.changed() => self.end_denied_watches().await,
                refused = self.outbox.has_room() => self.host.send(FeedInput::HaveRoom(Arc::from_iter(refused))).await,
                _ = progress.tick() => {
                    self.host.send(FeedInput::ReportPositions(self.outbox.id)).await;
                    self.outbox.show_alive();
                }
            }
        }
        self.outbox.finish();
        self.outbox.client_gone();
        self.host.send(FeedInput::Close(self.watchers.values().map(|watcher| watcher.id).collect())).await;
    }

    async fn obey(&mut self, v1::WatchOrder { watch: number, order }: v1::WatchOrder) {
        let watcher = self.watchers.get(&number).cloned();
        match (order, watcher) {
            (Some(Order::Subscribe(request)), watcher) => match watcher.map_or_else(|| self.open(number, &request), Ok)
            {
                Ok(_) if !self.outbox.is_shared && !self.outbox.begin(request.subscriptions.len()) => {
                    tracing::warn!("a client watches too much at a time; its stream ends");
                    self.close(number).await;
                }
                Ok(watcher) => self.subscribe(watcher, request.subscriptions).await,
                Err((code, why)) => self.refuse(number, code, why),
            },
            (Some(Order::HandledBytes(bytes)), Some(watcher)) => {
                if watcher.handled(usize::try_from(bytes).unwrap_or(usize::MAX)) {
                    self.host.send(FeedInput::HaveRoom([watcher.id].into())).await;
                }
            }
            (Some(Order::Cancel(_)), _) => self.close(number).await,
            (Some(Order::HandledBytes(_)), None) | (None, _) => {}
        }
    }

    fn open(&mut self, number: u64, request: &v1::WatchRequest) -> Result<Arc<Watcher>, (ErrorCode, String)> {
        let (view, invalid) = (self.host.view(), |why: wire::Malformed| (ErrorCode::Invalid, why.to_string()));
        if ![ClusterId::NONE, view.cluster]
            .contains(&wire::convert::cluster_from_wire(&request.cluster).map_err(invalid)?)
        {
            return Err((ErrorCode::WrongCluster, format!("this node belongs to cluster {}", view.cluster)));
        }
        if self.outbox.is_shared && number == 0 {
            return Err((ErrorCode::Invalid, "the number of a watch must not be 0".to_owned()));
        }
        let filter = Filter::of(request).map_err(invalid)?;
        self.principal.check(&Action::Watch(filter.names())).map_err(|why| (ErrorCode::Refused, why.to_string()))?;
        let expected = filter.partitions(view.partition_count).div_ceil(view.nodes.len().max(1));
        let watcher = Watcher::new(number, filter, self.outbox.clone(), expected.max(request.subscriptions.len()));
        let watcher = Arc::new(watcher.ok_or_else(|| (ErrorCode::Overloaded, TOO_MANY.to_owned()))?);
        self.watchers.insert(number, watcher.clone());
        Ok(watcher)
    }

    async fn subscribe(&self, watcher: Arc<Watcher>, wanted: Vec<v1::Subscription>) {
        let count = self.host.view().partition_count.get();
        let from_wire = |v1::Subscription { number, partition, after, boot }| Subscription {
            number,
            partition: PartitionId(partition),
            after: Seq(after),
            boot: BootId(boot),
        };
        let (subscriptions, beyond): (Vec<_>, _) =
            wanted.into_iter().map(from_wire).partition(|it| it.partition.0 < count);
        for subscription in beyond {
            watcher.refuse(subscription, ErrorCode::Invalid, &format!("the cluster has only {count} partitions"));
        }
        self.host.send(FeedInput::Subscribe(watcher, subscriptions)).await;
    }

    async fn end_denied_watches(&mut self) {
        let mut denial = |watcher: &Watcher| self.principal.check(&Action::Watch(watcher.filter.names())).err();
        let denied: Vec<_> = self.watchers.iter().filter_map(|(number, it)| Some((*number, denial(it)?))).collect();
        for (number, why) in denied {
            self.close(number).await;
            if self.outbox.is_shared {
                self.refuse(number, ErrorCode::Refused, why.to_string());
            }
        }
    }

    fn refuse(&self, watch: u64, code: ErrorCode, why: String) {
        let end = Some(v1::watch_part::End::Error(wire::convert::error(code, why)));
        self.outbox.push(v1::WatchPart { watch, end, ends_watch: true, ..Default::default() });
    }

    async fn close(&mut self, number: u64) {
        if let Some(watcher) = self.watchers.remove(&number) {
            self.host.send(FeedInput::Close([watcher.id].into())).await;
        }
    }
}

impl<Host: WatchHost> Stream for WatchStream<Host> {
    type Item = Result<v1::WatchBatch, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let batch = |parts| Ok(v1::WatchBatch { epoch: self.host.view().epoch.0, parts });
        self.outbox.poll_parts(context).map(|parts| parts.map(batch))
    }
}

impl<Host> Drop for WatchStream<Host> {
    fn drop(&mut self) {
        self.outbox.client_gone();
    }
}
