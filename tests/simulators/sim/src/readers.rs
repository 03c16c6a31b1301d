//! Clients that scan, watch, list (`lister.rs`), repeat their requests (`repeater.rs`), or write keys that expire.
//!
//! The invariants in `invariants/scans_and_watches.rs` compare what these clients see with what was committed. A
//! watcher behaves like the client library: it continues after the last change it has seen, accepts only what follows
//! without a gap, and starts over if the log was trimmed. Its connections lose and duplicate messages.

use crate::checker::{Action, Operation, Response};
use crate::context::Context;
use crate::event_queue::{BEGINNING_MS, BEYOND_THE_END, MS, Micros, WALL_CLOCK_MS};
use crate::events::{Request, RequestBody, Subscription, WorldEvent};
use crate::invariants::Acknowledged;
use crate::lister::Lister;
use crate::network::Endpoint;
use crate::repeater::Repeater;
use bytes::Bytes;
use replcore::{Answer, ChangesError, CommittedChanges};
use std::sync::Arc;
use types::{
    Condition, Edit, KeyRange, LeaseId, Lifetime, Mutation, MutationKind, NewLifetime, NodeId, OperationResult, Page,
    PartitionCount, PartitionId, RangePurpose, RangeQuery, Record, RequestId, Seq, Stamp, Transaction,
    TransactionOperation, TransactionOutcome, View,
};

/// How long to wait for an answer or a sign of life.
const TIMEOUT: Micros = 300 * MS;
/// Keys that expire. No other client uses them.
const EXPIRING_KEYS: u64 = 3;

#[derive(Debug)]
pub(crate) struct Reader {
    /// Among the readers. Their client numbers follow those of the other clients.
    number: usize,
    view: Option<Arc<View>>,
    counter: u64,
    stopped: bool,
    kind: ReaderKind,
    /// What scans saw of the keys for transactions.
    pub(crate) history: Vec<Operation>,
}

#[derive(Debug)]
enum ReaderKind {
    Scanner(Option<PendingScan>),
    Watcher(Vec<WatchedPartition>),
    Expirer,
    Lister(Lister),
    Repeater(Repeater),
}

#[derive(Debug)]
struct PendingScan {
    partition: PartitionId,
    query: RangeQuery,
    /// The highest version that was acknowledged before the scan began.
    floor: Acknowledged,
    called_at: Micros,
}

/// What a watcher knows about one partition.
#[derive(Clone, Debug, Default)]
struct WatchedPartition {
    cursor: Option<Seq>,
    boot: types::BootId,
    subscription: u64,
    /// The watcher response something since its last check.
    alive: bool,
}

impl Reader {
    pub(crate) fn all(ctx: &mut Context) -> Vec<Reader> {
        let [scanners, watchers, expirers] = ctx.plan.readers;
        let watched = vec![WatchedPartition::default(); ctx.plan.partitions as usize];
        let kinds = (0..scanners).map(|_| ReaderKind::Scanner(None));
        let kinds = kinds.chain((0..watchers).map(|_| ReaderKind::Watcher(watched.clone())));
        let kinds = kinds.chain((0..expirers).map(|_| ReaderKind::Expirer));
        let kinds = kinds.chain((0..ctx.plan.listers).map(|_| ReaderKind::Lister(Lister::default())));
        let kinds = kinds.chain((ctx.plan.listers > 0).then(|| ReaderKind::Repeater(Repeater::default())));
        let kinds: Vec<ReaderKind> = kinds.collect();
        let reader =
            |(number, kind)| Reader { number, view: None, counter: 0, stopped: false, kind, history: Vec::new() };
        kinds.into_iter().enumerate().map(reader).collect()
    }

    /// Starts nothing new. Watchers continue until the end.
    pub(crate) fn stop(&mut self) {
        self.stopped = true;
    }

    /// A partition of which this watcher has not seen all committed changes.
    pub(crate) fn behind(&self, ctx: &Context) -> Option<PartitionId> {
        let ReaderKind::Watcher(watched) = &self.kind else { return None };
        let partitions = (0..).map(PartitionId).zip(watched);
        let lacks = |(partition, watched): &(PartitionId, &WatchedPartition)| {
            watched.cursor != Some(ctx.invariants.end(*partition))
        };
        partitions.into_iter().find(lacks).map(|(partition, _)| partition)
    }

    fn client(&self, ctx: &Context) -> usize {
        ctx.plan.clients + self.number
    }

    pub(crate) fn handle(&mut self, ctx: &mut Context, newest: Option<&Arc<View>>) {
        if self.view.is_none() || ctx.random.chance(500) || ctx.healed {
            let from_node = ctx.disks[ctx.random.index(ctx.plan.nodes)].view.clone();
            let found = if ctx.random.chance(500) || ctx.healed { newest.cloned().or(from_node) } else { from_node };
            self.view = found.or_else(|| self.view.take());
        }
        let delay = match &self.kind {
            ReaderKind::Watcher(_) => {
                self.look(ctx);
                ctx.between(20 * MS, TIMEOUT)
            }
            ReaderKind::Scanner(_) if self.stopped => return,
            ReaderKind::Scanner(_) => {
                self.scan(ctx);
                ctx.between(MS, TIMEOUT)
            }
            ReaderKind::Expirer | ReaderKind::Lister(_) | ReaderKind::Repeater(_) if self.stopped => return,
            ReaderKind::Repeater(repeater) => {
                let (partition, body) = repeater.request(ctx, self.next_id(ctx));
                self.ask(ctx, partition, body);
                ctx.between(MS, TIMEOUT / 3)
            }
            ReaderKind::Lister(_) => {
                self.list(ctx);
                ctx.between(1, ctx.plan.think_max + 5 * MS)
            }
            ReaderKind::Expirer => {
                match ctx.random.below(8) {
                    0..=2 => self.put(ctx),
                    3 => self.put_all_with_a_lease(ctx),
                    _ => self.read_expiring(ctx),
                }
                ctx.between(MS, TIMEOUT / 3)
            }
        };
        ctx.after(delay, WorldEvent::Reader(self.number));
    }

    /// The ID of the next request.
    fn next_id(&self, ctx: &Context) -> RequestId {
        RequestId { client: self.client(ctx) as u64 + 1, counter: self.counter + 1 }
    }

    fn list(&mut self, ctx: &mut Context) {
        let id = self.next_id(ctx);
        if let ReaderKind::Lister(lister) = &mut self.kind
            && let Some((partition, body)) = lister.request(ctx, id)
        {
            self.ask(ctx, partition, body);
        }
    }

    fn scan(&mut self, ctx: &mut Context) {
        let partition = PartitionId(ctx.random.below(ctx.plan.partitions.into()) as u32);
        let text = |choice: usize| Bytes::from_static([&b""[..], b"k", b"k1", b"t", b"h"][choice]);
        let range = KeyRange::of_prefix(text(ctx.random.index(5))).after(&text(ctx.random.index(5)));
        let mut query = RangeQuery {
            records_max: [1, 2, 100][ctx.random.index(3)],
            bytes_max: [1, 30, 1000][ctx.random.index(3)],
            names_only: ctx.random.chance(200),
            with_lifetimes: true,
            ..RangeQuery::new(range, RangePurpose::Scan)
        };
        if query.names_only && self.counter.is_multiple_of(2) {
            query.purpose = RangePurpose::Count;
        }
        let floor = ctx.invariants.acknowledged(partition);
        self.ask(ctx, partition, RequestBody::Range(query.clone(), Seq(0)));
        self.kind = ReaderKind::Scanner(Some(PendingScan { partition, query, floor, called_at: ctx.now }));
    }

    fn put(&mut self, ctx: &mut Context) {
        let key = Bytes::from(format!("t{}", ctx.random.below(EXPIRING_KEYS)));
        let value = Bytes::from(format!("{}.{}", self.number, self.counter));
        let ttl_ms = if ctx.random.chance(200) { BEYOND_THE_END / MS } else { ctx.random.between(1, 400) };
        let kind = match ctx.random.below(10) {
            0 => MutationKind::Delete,
            1 | 2 => MutationKind::Put(value),
            3 | 4 => MutationKind::PutExpiring { value, lifetime: self.lease(ctx) },
            5 | 6 => {
                let lifetime = Lifetime::until(WALL_CLOCK_MS + ctx.now / MS + ttl_ms);
                MutationKind::PutExpiring { value, lifetime }
            }
            _ => MutationKind::PutExpiring { value, lifetime: Lifetime::Milliseconds(ttl_ms) },
        };
        let count = PartitionCount::new(ctx.plan.partitions).expect("a plan's partitions are a power of two");
        let partition = count.partition_of(&key);
        let id = self.next_id(ctx);
        let stamp = Stamp(BEGINNING_MS + ctx.now / MS);
        let mutation = Mutation { key, kind, condition: Condition::None, fence: None };
        self.ask(ctx, partition, RequestBody::Mutate { id, stamp, mutation });
    }

    /// A lease for the next request. Its ID is the time when it ends: often while the request is on its way, and sometimes before,
    /// or never.
    fn lease(&self, ctx: &mut Context) -> Lifetime {
        let longest_ms = [30, 400][ctx.random.index(2)];
        let left_ms = if ctx.random.chance(200) { BEYOND_THE_END / MS } else { ctx.random.between(1, longest_ms) };
        let lease = LeaseId((ctx.now / MS + left_ms).saturating_sub(3).max(1));
        ctx.invariants.leased(self.next_id(ctx), lease, ctx.now);
        Lifetime::Lease(lease)
    }

    fn put_all_with_a_lease(&mut self, ctx: &mut Context) {
        let value = Bytes::from(format!("{}.{}", self.number, self.counter));
        let edit = Edit::Set { value, lifetime: NewLifetime::Begins(self.lease(ctx)) };
        let key = |place: u64| Bytes::from(format!("t{place}"));
        let put =
            |place| TransactionOperation::Edit { key: key(place), condition: Condition::None, edit: edit.clone() };
        let transaction = Transaction { then: (0..EXPIRING_KEYS).map(put).collect(), ..Transaction::default() };
        let (id, stamp) = (self.next_id(ctx), Stamp(BEGINNING_MS + ctx.now / MS));
        let home = ctx.plan.partition_count().partition_of(&key(0));
        self.ask(ctx, home, RequestBody::Transact { id, stamp, transaction, ranges: Vec::new() });
    }

    /// Reads a key that expires, or locks all of them in a transaction. The invariants look at the answers.
    fn read_expiring(&mut self, ctx: &mut Context) {
        let count = PartitionCount::new(ctx.plan.partitions).expect("a plan's partitions are a power of two");
        let first = ctx.random.below(EXPIRING_KEYS);
        let key = |place: u64| Bytes::from(format!("t{}", (first + place) % EXPIRING_KEYS));
        let body = if ctx.random.chance(700) {
            RequestBody::Get(key(0))
        } else {
            let then = (0..EXPIRING_KEYS).map(|place| TransactionOperation::Get { key: key(place) }).collect();
            let id = self.next_id(ctx);
            let transaction = Transaction { then, ..Transaction::default() };
            RequestBody::Transact { id, stamp: Stamp(BEGINNING_MS + ctx.now / MS), transaction, ranges: Vec::new() }
        };
        self.ask(ctx, count.partition_of(&key(0)), body);
    }

    /// Sends a request once, without retrying it.
    fn ask(&mut self, ctx: &mut Context, partition: PartitionId, body: RequestBody) {
        self.counter += 1;
        let node = ctx.near_follower(self.view.as_deref(), partition).unwrap_or_else(|| self.primary(ctx, partition));
        let (client, number) = (self.client(ctx), self.counter);
        let request = Request::new(client, number, partition, body, TIMEOUT);
        ctx.send(Endpoint::Clients, Endpoint::Node(node), WorldEvent::Request { node, request });
    }

    fn primary(&self, ctx: &mut Context, partition: PartitionId) -> usize {
        let primary = self.view.as_ref().and_then(|view| view.configuration(partition)?.primary());
        match primary.and_then(|id: NodeId| ctx.machine_of.get(&id).copied()) {
            Some(node) if !ctx.random.chance(60) => node,
            _ => ctx.random.index(ctx.plan.nodes),
        }
    }

    // ------------------------------------------------------------------------------------------- answers

    pub(crate) fn receive(&mut self, ctx: &mut Context, number: u64, answer: Answer) {
        if number == self.counter
            && let ReaderKind::Lister(lister) = &mut self.kind
        {
            // A second copy of this answer must not count for the next request.
            self.counter += 1;
            if lister.receive(ctx, answer) {
                self.list(ctx);
            }
            return;
        }
        if number == self.counter
            && let ReaderKind::Repeater(repeater) = &mut self.kind
        {
            self.counter += 1;
            return repeater.receive(ctx, answer);
        }
        let Answer::Page(page) = answer else { return };
        match &mut self.kind {
            ReaderKind::Scanner(scanning) if number == self.counter => {
                if let Some(PendingScan { partition, query, floor, called_at }) = scanning.take() {
                    let is_for_count = query.purpose == RangePurpose::Count;
                    ctx.counts.pages += 1;
                    ctx.invariants.scanned(partition, &query, &page, floor, is_for_count.then_some(ctx.now));
                    if is_for_count {
                        return;
                    }
                    let client = self.client(ctx) as u64;
                    self.history.extend(as_transaction(ctx, client, partition, &query, &page, called_at));
                }
            }
            ReaderKind::Watcher(watched) => {
                // The number of the request says which partition it is about: see `look`.
                let partitions = watched.len() as u64;
                let place = (number % partitions) as usize;
                if watched[place].cursor.is_none() {
                    (watched[place].cursor, watched[place].boot) = (Some(page.at), page.boot);
                }
                self.subscribe(ctx, place);
            }
            ReaderKind::Scanner(_) | ReaderKind::Expirer | ReaderKind::Lister(_) | ReaderKind::Repeater(_) => {}
        }
    }

    // ------------------------------------------------------------------------------------------- watching

    /// Subscribes again to each partition that was silent.
    fn look(&mut self, ctx: &mut Context) {
        let ReaderKind::Watcher(watched) = &mut self.kind else { return };
        let partitions = watched.len();
        let silent: Vec<usize> = (0..partitions).filter(|place| !std::mem::take(&mut watched[*place].alive)).collect();
        for place in silent {
            let ReaderKind::Watcher(watched) = &self.kind else { return };
            if watched[place].cursor.is_some() {
                self.subscribe(ctx, place);
                continue;
            }
            // The number of the request must say which partition it is about.
            while (self.counter + 1) % partitions as u64 != place as u64 {
                self.counter += 1;
            }
            self.ask(ctx, PartitionId(place as u32), RequestBody::Range(RangeQuery::position(), Seq(0)));
        }
    }

    fn subscribe(&mut self, ctx: &mut Context, place: usize) {
        let partition = PartitionId(place as u32);
        let node = self.primary(ctx, partition);
        let watcher = self.number;
        let ReaderKind::Watcher(watched) = &mut self.kind else { return };
        let Some(after) = watched[place].cursor else { return };
        watched[place].subscription += 1;
        let (number, boot) = (watched[place].subscription, watched[place].boot);
        let subscription = Subscription { watcher, number, partition, after, boot };
        ctx.send(Endpoint::Clients, Endpoint::Node(node), WorldEvent::Subscribe { node, subscription });
    }

    pub(crate) fn fed(
        &mut self,
        ctx: &mut Context,
        partition: PartitionId,
        number: u64,
        after: Seq,
        fed: &Result<(CommittedChanges, types::BootId), ChangesError>,
    ) {
        let ReaderKind::Watcher(watched) = &mut self.kind else { return };
        let watched = &mut watched[partition.0 as usize];
        if watched.subscription != number || watched.cursor != Some(after) {
            return; // late, duplicated, or after a message that was lost
        }
        match fed {
            Ok((fed, boot)) => {
                ctx.counts.fed += fed.changes.len() as u64;
                ctx.invariants.fed(partition, after, fed);
                (watched.cursor, watched.boot) = (Some(fed.through), *boot);
                watched.alive = true;
            }
            Err(ChangesError::Compacted(_)) => {
                ctx.counts.compacted += 1;
                watched.cursor = None;
            }
            Err(ChangesError::Refused(_) | ChangesError::Beyond(_) | ChangesError::Diverged(_)) => {}
        }
    }
}

/// A page is a consistent read of all keys that it covers, even of missing ones. The linearizability check uses those
/// that transactions write.
fn as_transaction(
    ctx: &Context,
    client: u64,
    partition: PartitionId,
    query: &RangeQuery,
    page: &Page,
    called_at: Micros,
) -> Option<Operation> {
    let count = PartitionCount::new(ctx.plan.partitions).expect("a plan's partitions are a power of two");
    let covered = |key: &&Bytes| {
        let within = query.range.contains(key) && page.resume.as_ref().is_none_or(|end| *key <= end);
        within && count.partition_of(key) == partition
    };
    let (mut then, mut results) = (Vec::new(), Vec::new());
    for key in ctx.plan.hot.iter().filter(covered) {
        let result = match page.items.iter().find(|item| item.name == *key) {
            None => OperationResult::NotFound,
            Some(item) => {
                // Without a value, the checker has nothing to compare.
                let Some(value) = item.value.clone() else { continue };
                OperationResult::Found(Record { seq: item.seq, value })
            }
        };
        then.push(TransactionOperation::Get { key: key.clone() });
        results.push(result);
    }
    let key = then.first()?.key().clone();
    let action = Action::Transact(Transaction { then, ..Transaction::default() });
    let response = Response::Transacted(TransactionOutcome { succeeded: true, results });
    Some(Operation { client, key, called_at, answered_at: ctx.now, action, response })
}
