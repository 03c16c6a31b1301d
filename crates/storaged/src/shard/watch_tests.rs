//! What a shard tells the streams of watches.

use super::test_bench::{Bench, get};
use super::tests::put;
use crate::messaging::shard_inbox::{ShardInput, Shards};
use crate::watches::{SingleWatchStream, WatchHost, WatchInput, WatchStream};
use daemon::gate::{AuditLog, Gate, Principal};
use futures::{FutureExt, Stream, StreamExt, stream};
use replcore::Answer;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::UnboundedReceiverStream;
use types::{ClusterId, Lifetime, MutationKind, PartitionCount, View};
use wire::requests::ClientOperation;
use wire::v1;
use wire::v1::watch_order::Order;
use wire::v1::watch_request::Filter;
use wire::watches::{WINDOW_BYTES, window_bytes};

struct Host(Shards);

impl WatchHost for Host {
    fn view(&self) -> Arc<View> {
        Arc::new(View::new(ClusterId(1), PartitionCount::new(4).unwrap(), 1))
    }

    async fn send(&self, input: WatchInput) {
        self.0.send_watch_input(input).await;
    }
}

fn host(bench: &Bench) -> (Arc<Host>, Principal) {
    let gate = Gate::new(watch::channel(Arc::default()).1, wire::calls::needs, AuditLog::default());
    let principal = gate.principal(&Default::default(), &Default::default()).unwrap();
    (Arc::new(Host(Shards::new(vec![bench.shard.clone()]))), principal)
}

fn request(filter: Filter, partition: u32) -> v1::WatchRequest {
    let subscriptions = vec![v1::Subscription { number: 7, partition, after: 0, boot: 0 }];
    v1::WatchRequest { filter: Some(filter), subscriptions, ..Default::default() }
}

async fn single(bench: &Bench, filter: Filter, partition: u32) -> SingleWatchStream<Host> {
    let ((host, principal), requests) = (host(bench), stream::iter([Ok(request(filter, partition))]));
    let mut stream = SingleWatchStream::start(host, principal, requests.chain(stream::pending())).await.unwrap();
    assert_eq!(parts(&mut stream).await[0].through, 1, "the term's own entry");
    stream
}

trait Batches: Stream<Item = Result<v1::WatchBatch, tonic::Status>> + Unpin {}
impl Batches for WatchStream<Host> {}
impl Batches for SingleWatchStream<Host> {}

/// The next batch that has any.
async fn parts(stream: &mut impl Batches) -> Vec<v1::WatchPart> {
    loop {
        let parts = stream.next().await.unwrap().unwrap().parts;
        if !parts.is_empty() {
            return parts;
        }
    }
}

async fn changes(stream: &mut impl Batches) -> Vec<v1::WatchedChange> {
    parts(stream).await.into_iter().flat_map(|part| part.changes).collect()
}

/// More than a queue or a window holds. Only the last key is `k`.
async fn write_much(bench: &Bench) {
    let large: &'static str = "v".repeat(100 << 10).leak();
    for number in 0..30 {
        bench.ask(put(number, 2, if number == 29 { "k" } else { "other" }, large)).await;
    }
}

/// Guards against a slow watcher that delays others, fills the memory, or misses changes.
#[tokio::test]
async fn a_slow_watcher_reads_the_log_later() {
    let bench = Bench::serving().await;
    let mut slow = single(&bench, Filter::Prefix("".into()), 2).await;
    let mut quick = single(&bench, Filter::Key("k".into()), 2).await;
    write_much(&bench).await;
    let mut told = Vec::new();
    while told.is_empty() {
        told = changes(&mut quick).await;
    }
    assert_eq!(told.len(), 1, "the quick watcher hears at once, and only of its key");
    let (mut versions, mut after) = (Vec::new(), 1);
    while versions.len() < 30 {
        for part in parts(&mut slow).await {
            assert_eq!((part.after, part.subscription), (after, 7), "a part begins where the last one ended");
            after = part.through;
            versions.extend(part.changes.iter().map(|change| change.version));
        }
    }
    assert!(versions.into_iter().eq(2..=31));
    bench.shard.send(ShardInput::Stop).await;
    assert!(parts(&mut slow).await.last().unwrap().end.is_some(), "the watcher hears of the end");
}

/// P77 (shared watch streams). Guards against a watch that holds up its stream, against positions that let a paused watch skip
/// changes, and against idle watches that cost a part each.
#[tokio::test]
async fn a_shared_stream_pauses_only_the_watch_that_is_not_read() {
    const SLOW: u64 = 1;
    const QUICK: u64 = 2;
    let bench = Bench::serving().await;
    let ((host, principal), (orders, queue)) = (host(&bench), mpsc::unbounded_channel());
    let mut stream = WatchStream::start(host, principal, UnboundedReceiverStream::new(queue));
    let order = |watch, order| orders.send(Ok(v1::WatchOrder { watch, order: Some(order) })).unwrap();
    let filters = ["", "k"].into_iter().chain(["idle"; 98]).map(|prefix| Filter::Prefix(prefix.into()));
    (1..).zip(filters).for_each(|(watch, filter)| order(watch, Order::Subscribe(request(filter, 2))));
    let mut live = 0;
    while live < 100 {
        live += parts(&mut stream).await.iter().filter(|part| part.live).count();
    }

    let mut told: Vec<v1::WatchPart> = Vec::new();
    let reading = async {
        while !told.iter().any(|part| part.watch == QUICK) {
            told.extend(parts(&mut stream).await);
        }
    };
    tokio::join!(write_much(&bench), reading);
    assert!(told.iter().all(|part| part.watch <= QUICK), "idle watches get only the stream's positions");
    let slow: Vec<_> = told.iter().filter(|part| part.watch == SLOW).collect();
    let mut unhandled: usize = slow.iter().map(|part| window_bytes(part)).sum();
    assert!((WINDOW_BYTES..WINDOW_BYTES + (101 << 10)).contains(&unhandled), "{unhandled}");
    let pause = slow.last().unwrap();
    assert!(!pause.live && told.iter().any(|part| part.watch == 0 && part.through > pause.through));

    let mut versions: Vec<u64> = slow.iter().flat_map(|part| &part.changes).map(|change| change.version).collect();
    while versions.len() < 30 {
        order(SLOW, Order::HandledBytes(std::mem::take(&mut unhandled) as u64));
        for part in parts(&mut stream).await.iter().filter(|part| part.watch == SLOW) {
            unhandled += window_bytes(part);
            versions.extend(part.changes.iter().map(|change| change.version));
        }
    }
    assert!(versions.into_iter().eq(2..=31));
    while stream.next().now_or_never().is_some() {}
    bench.shard.send(ShardInput::Stop).await;
    let ends: Vec<_> = parts(&mut stream).await.into_iter().filter(|part| part.end.is_some()).collect();
    assert!(matches!(ends[..], [v1::WatchPart { watch: 0, through: 31, .. }]), "one end for all: {ends:?}");
}

/// Guards against a key that outlives its TTL, and against one that expires because an earlier version had a TTL.
#[tokio::test]
async fn a_key_expires_after_its_ttl() {
    let bench = Bench::serving().await;
    let mut watcher = single(&bench, Filter::Prefix("".into()), 1).await;
    let expiring = |number, key: &str| {
        let mut request = put(number, 1, key, "value");
        let ClientOperation::Mutate(mutation, ..) = &mut request.operation else { panic!("a put is a mutation") };
        mutation.kind = MutationKind::PutExpiring { value: "value".into(), lifetime: Lifetime::Milliseconds(20) };
        request
    };
    // In one burst, so that no time passes between them.
    bench.send(vec![expiring(1, "stays"), put(2, 1, "stays", "value")]).await;
    assert_eq!(bench.answers().await.len(), 2);
    bench.ask(expiring(3, "goes")).await;
    let mut deleted = Vec::new();
    while deleted.is_empty() {
        let told = changes(&mut watcher).await.into_iter();
        deleted.extend(told.filter(|change| change.value.is_none()).map(|change| change.key));
    }
    assert_eq!(deleted, ["goes"]);
    assert!(matches!(bench.ask(get(1, "goes")).await, Answer::NotFound));
    assert!(matches!(bench.ask(get(1, "stays")).await, Answer::Found(_)));
}
