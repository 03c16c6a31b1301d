//! The stream behind `Kv/WatchMany`: it hands a client's subscriptions to the shards, and sends what those report.

use super::filter::Filter;
use super::outbox::Outbox;
use super::shard_watches::WatchInput;
use super::subscription::{NewSubscription, refusal};
use super::watch::{Watch, new_id, take_memory};
use daemon::gate::Principal;
use futures::{Stream, StreamExt};
use std::collections::HashMap;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::time::MissedTickBehavior;
use tonic::Status;
use types::access::Action;
use types::{ClusterId, ErrorCode, View};
use wire::timing::WATCH_PROGRESS_EVERY;
use wire::v1::watch_order::Order;
use wire::watches::WINDOW_BYTES;
use wire::{Malformed, v1};

const TOO_MANY: &str = "the node has no memory for another watch; close some, watch a shorter prefix instead of many, or raise its --memory";

/// The node, as streams use it.
pub trait WatchHost: Send + Sync + 'static {
    /// The newest one.
    fn view(&self) -> Arc<View>;
    /// Passes the input to the [shards](super::ShardWatches) that it concerns. They get all inputs of a stream in order.
    fn send(&self, input: WatchInput) -> impl Future<Output = ()> + Send;
}

/// The changes of all watches of a client, as batches.
pub struct WatchStream<Host> {
    outbox: Arc<Outbox>,
    host: Arc<Host>,
}

impl<Host: WatchHost> WatchStream<Host> {
    /// Begins a stream without watches. The orders add them.
    pub fn start(
        host: Arc<Host>,
        principal: Principal,
        orders: impl Stream<Item = Result<v1::WatchOrder, Status>> + Send + 'static,
    ) -> WatchStream<Host> {
        Session::new(host, principal).start(orders)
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
        self.outbox.close();
    }
}

/// Why a watch can't begin or go on.
pub(super) struct Refused {
    pub(super) code: ErrorCode,
    pub(super) why: String,
}

impl From<Malformed> for Refused {
    fn from(why: Malformed) -> Refused {
        Refused { code: ErrorCode::Invalid, why: why.to_string() }
    }
}

/// The task behind a stream.
pub(super) struct Session<Host> {
    host: Arc<Host>,
    principal: Principal,
    outbox: Arc<Outbox>,
    /// By the client's numbers.
    watches: HashMap<u64, Arc<Watch>>,
}

impl<Host: WatchHost> Session<Host> {
    pub(super) fn new(host: Arc<Host>, principal: Principal) -> Session<Host> {
        Session { host, principal, outbox: Arc::new(Outbox::new(new_id())), watches: HashMap::new() }
    }

    pub(super) fn start(
        self,
        orders: impl Stream<Item = Result<v1::WatchOrder, Status>> + Send + 'static,
    ) -> WatchStream<Host> {
        let stream = WatchStream { outbox: self.outbox.clone(), host: self.host.clone() };
        tokio::spawn(self.run(orders));
        stream
    }

    /// Runs until the client has gone.
    async fn run(mut self, orders: impl Stream<Item = Result<v1::WatchOrder, Status>>) {
        let mut orders = pin!(orders);
        let mut progress = tokio::time::interval(WATCH_PROGRESS_EVERY);
        progress.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while !self.outbox.is_closed() {
            tokio::select! {
                order = orders.next(), if self.outbox.takes_subscriptions() => match order {
                    Some(Ok(order)) => self.obey(order).await,
                    // A client that closes its side wants no more changes either.
                    Some(Err(_)) | None => break,
                },
                () = self.principal.changed() => self.end_denied_watches().await,
                refused = self.outbox.has_room() => self.host.send(WatchInput::HaveRoom(Arc::from_iter(refused))).await,
                _ = progress.tick() => {
                    self.host.send(WatchInput::ReportPositions(self.outbox.id)).await;
                    self.outbox.show_alive();
                }
            }
        }
        self.outbox.close();
        self.host.send(WatchInput::Close(self.watches.values().map(|watch| watch.id).collect())).await;
    }

    async fn obey(&mut self, v1::WatchOrder { watch: number, order }: v1::WatchOrder) {
        match order {
            Some(Order::Subscribe(request)) => match self.find_or_open(number, &request) {
                Ok(watch) => self.subscribe(watch, request.subscriptions).await,
                Err(refused) => self.refuse(number, refused),
            },
            Some(Order::HandledBytes(bytes)) => self.handled(number, bytes).await,
            Some(Order::Cancel(_)) => self.close(number).await,
            None => {}
        }
    }

    fn find_or_open(&mut self, number: u64, request: &v1::WatchRequest) -> Result<Arc<Watch>, Refused> {
        match self.watches.get(&number) {
            Some(watch) => Ok(watch.clone()),
            None => self.open(number, request, WINDOW_BYTES),
        }
    }

    /// Begins a watch without subscriptions. It gets no more changes while its client has not handled `in_flight_max` bytes.
    pub(super) fn open(
        &mut self,
        number: u64,
        request: &v1::WatchRequest,
        in_flight_max: usize,
    ) -> Result<Arc<Watch>, Refused> {
        let view = self.host.view();
        let cluster = wire::convert::cluster_from_wire(&request.cluster)?;
        if cluster != ClusterId::NONE && cluster != view.cluster {
            let why = format!("this node belongs to cluster {}", view.cluster);
            return Err(Refused { code: ErrorCode::WrongCluster, why });
        }
        if number == 0 {
            return Err(Refused { code: ErrorCode::Invalid, why: "the number of a watch must not be 0".to_owned() });
        }
        let filter = Filter::of(request)?;
        check_permission(&mut self.principal, &filter)?;
        let partitions_per_node = filter.partitions(view.partition_count).div_ceil(view.nodes.len().max(1));
        let subscriptions = partitions_per_node.max(request.subscriptions.len());
        let Some(memory) = take_memory(&filter, subscriptions, request.essential) else {
            return Err(Refused { code: ErrorCode::Overloaded, why: TOO_MANY.to_owned() });
        };
        let watch = Arc::new(Watch::new(number, filter, self.outbox.clone(), in_flight_max, memory));
        self.watches.insert(number, watch.clone());
        Ok(watch)
    }

    async fn subscribe(&self, watch: Arc<Watch>, wanted: Vec<v1::Subscription>) {
        let count = self.host.view().partition_count.get();
        let mut subscriptions = Vec::new();
        for new in wanted.into_iter().map(NewSubscription::from_wire) {
            if new.partition.0 < count {
                subscriptions.push(new);
            } else {
                let why = format!("the cluster has only {count} partitions");
                new.begin().end(&watch, refusal(new.partition, ErrorCode::Invalid, &why));
            }
        }
        self.host.send(WatchInput::Subscribe(watch, subscriptions)).await;
    }

    async fn handled(&self, number: u64, bytes: u64) {
        let Some(watch) = self.watches.get(&number) else { return };
        let had_no_room = watch.handled(usize::try_from(bytes).unwrap_or(usize::MAX));
        if had_no_room {
            self.host.send(WatchInput::HaveRoom([watch.id].into())).await;
        }
    }

    async fn end_denied_watches(&mut self) {
        let mut denied = Vec::new();
        for (number, watch) in &self.watches {
            if let Err(refused) = check_permission(&mut self.principal, &watch.filter) {
                denied.push((*number, refused));
            }
        }
        for (number, refused) in denied {
            self.close(number).await;
            self.refuse(number, refused);
        }
    }

    fn refuse(&self, number: u64, Refused { code, why }: Refused) {
        let end = Some(v1::watch_part::End::Error(wire::convert::error(code, why)));
        self.outbox.push(v1::WatchPart { watch: number, end, ends_watch: true, ..Default::default() });
    }

    async fn close(&mut self, number: u64) {
        if let Some(watch) = self.watches.remove(&number) {
            self.host.send(WatchInput::Close([watch.id].into())).await;
        }
    }
}

fn check_permission(principal: &mut Principal, filter: &Filter) -> Result<(), Refused> {
    let allowed = principal.check(&Action::Watch(filter.names()));
    allowed.map_err(|denied| Refused { code: ErrorCode::Refused, why: denied.to_string() })
}
