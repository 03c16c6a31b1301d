//! A client that lists ranges, some of them in snapshots, runs transactions that depend on them, and writes into them.
//!
//! It follows the protocol of the client library, but sends one request at a time, so that much can happen between two of them.
//! Unlike the library, it sets no conditions on the listed keys: the range alone must protect the transaction.
//! `invariants/lists.rs` judges what it sees.

use crate::context::Context;
use crate::event_queue::{BEGINNING_MS, MS, Micros, WALL_CLOCK_MS};
use crate::events::RequestBody;
use crate::invariants::{Listed, Write};
use bytes::Bytes;
use replcore::Answer;
use std::collections::{BTreeMap, BTreeSet};
use types::{
    Condition, ErrorCode, KeyRange, Lifetime, ListedRange, Mutation, MutationKind, Page, PartitionId, RangePurpose,
    RangeQuery, RangeSnapshotId, RequestId, Seq, Stamp, Transaction, TransactionOperation,
};

/// How long to wait for an answer before the request is sent again.
const PATIENCE: Micros = 150 * MS;
/// After so many repeated requests, the operation is given up.
const RETRIES_MAX: u32 = 5;
const KEYS_PER_PREFIX: u64 = 4;
/// A page of this size has room for all keys.
const AMPLE_BYTES: usize = 1000;

#[derive(Debug, Default)]
pub(crate) struct Lister {
    operation: Option<Operation>,
    /// When the next request is due.
    due_at: Micros,
    retries: u32,
}

#[derive(Debug)]
enum Operation {
    List(Box<Listing>),
    /// The transaction that depends on this list comes next.
    Listed(ListedRange, Box<Listed>),
    /// With the list that it depends on, and the judge's instant when it began.
    Write(PartitionId, RequestBody, Option<(Box<Listed>, usize)>),
}

#[derive(Debug)]
struct Listing {
    listed: Listed,
    /// The requests that remain in this round. The last one is sent first.
    requests: Vec<(PartitionId, RangeQuery)>,
    /// Those of the first pages.
    positions: BTreeMap<PartitionId, Seq>,
    pages: usize,
    draft_of: Option<types::Term>,
    /// The partition of the prefix's hash tag.
    home: Option<PartitionId>,
    /// For how long its snapshot may pause the writers.
    pause_ticks: u32,
}

/// Two prefixes with hash tags of different partitions, and one whose keys are in all partitions.
fn prefix(ctx: &Context, choice: usize) -> String {
    if choice < 2 { format!("r{{{}}}/", ctx.plan.hot[choice].escape_ascii()) } else { "r".to_owned() }
}

fn key(ctx: &mut Context, prefix: &str) -> Bytes {
    format!("{prefix}{}", ctx.random.below(KEYS_PER_PREFIX)).into()
}

fn any_key(ctx: &mut Context) -> Bytes {
    let choice = ctx.random.index(3);
    key(ctx, &prefix(ctx, choice))
}

impl Lister {
    /// The request to send now, if any. A write that begins now gets this ID.
    pub(crate) fn request(&mut self, ctx: &mut Context, id: RequestId) -> Option<(PartitionId, RequestBody)> {
        if ctx.now < self.due_at {
            return None;
        }
        (self.due_at, self.retries) = (ctx.now + PATIENCE, self.retries + 1);
        if self.operation.is_none() || self.retries > RETRIES_MAX {
            self.retries = 0;
            self.operation = Some(match ctx.random.below(10) {
                0 | 1 => mutation(ctx, id),
                2..=4 => transaction(ctx, id, None),
                5..=7 => Operation::List(Box::new(Listing::draw(ctx))),
                _ => Operation::List(Box::new(Listing::draw(ctx).in_snapshot(ctx, id))),
            });
        }
        if let Some(Operation::Listed(range, listed)) = self.operation.take_if(|it| matches!(it, Operation::Listed(..)))
        {
            self.operation = Some(transaction(ctx, id, Some((range, *listed))));
        }
        match self.operation.as_ref()? {
            Operation::Listed(..) => None,
            Operation::Write(partition, body, _) => Some((*partition, body.clone())),
            Operation::List(listing) => {
                let (partition, query) = listing.requests.last()?;
                let at = listing.positions.get(partition).copied().unwrap_or_default();
                Some((*partition, RequestBody::Range(query.clone(), at)))
            }
        }
    }

    /// Takes the answer to the last request. Returns whether the next request should follow at once.
    pub(crate) fn receive(&mut self, ctx: &mut Context, answer: Answer) -> bool {
        self.due_at = ctx.now;
        if answer == Answer::Error(ErrorCode::SnapshotLost) {
            ctx.counts.lost_snapshots += 1;
        } else if matches!(answer, Answer::Error(_)) {
            return false;
        }
        self.retries = 0;
        self.operation = match (self.operation.take(), answer) {
            (Some(Operation::List(mut listing)), Answer::Page(page)) => {
                listing.take(ctx, page);
                if listing.requests.is_empty() { listing.finish(ctx) } else { Some(Operation::List(listing)) }
            }
            (Some(Operation::Write(_, _, Some((listed, began)))), Answer::Transacted { outcome, .. }) => {
                if outcome.succeeded {
                    ctx.counts.range_transactions += 1;
                    ctx.counts.drafts += u64::from(listed.query.is_draft);
                    ctx.invariants.range_held(&listed, began);
                }
                None
            }
            _ => None,
        };
        self.operation.is_some() && ctx.random.chance(800)
    }
}

impl Listing {
    fn draw(ctx: &mut Context) -> Listing {
        let choice = ctx.random.index(4);
        let prefix = prefix(ctx, choice);
        let mut range = KeyRange::of_prefix(prefix.clone().into());
        if ctx.random.chance(200) {
            range = range.after(&key(ctx, &prefix));
        }
        if ctx.random.chance(200) {
            range = range.before(key(ctx, &prefix));
        }
        let limit = [1, 2, 5, 100, 100][ctx.random.index(5)];
        let mut query = RangeQuery::new(range, RangePurpose::List);
        query.records_max = limit.min([1, 2, 100, 100][ctx.random.index(4)]);
        query.bytes_max = if ctx.random.chance(150) { 30 } else { AMPLE_BYTES };
        (query.descending, query.names_only) = (ctx.random.chance(500), ctx.random.chance(100));
        // P102 (drafts): a single page.
        if ctx.plan.has_claims && choice < 2 && ctx.random.chance(600) {
            (query.is_draft, query.records_max, query.bytes_max) = (true, limit, AMPLE_BYTES);
        }
        let mut requests = Vec::new();
        for partition in ctx.plan.partition_count().partitions_of_prefix(prefix.as_bytes()) {
            requests.insert(ctx.random.index(requests.len() + 1), (partition, query.clone()));
        }
        let home = (choice < 2).then(|| requests[0].0);
        let listed = Listed {
            query,
            limit,
            items: Vec::new(),
            instant: ctx.invariants.instant(),
            opened: None,
            expired: BTreeSet::new(),
        };
        Listing { listed, requests, positions: BTreeMap::new(), pages: 0, draft_of: None, home, pause_ticks: 0 }
    }

    /// P96 (snapshots of ranges): all partitions open the snapshot, then all check it, and then the pages follow.
    fn in_snapshot(mut self, ctx: &mut Context, id: RequestId) -> Listing {
        self.listed.query.is_draft = false;
        self.listed.query.snapshot = Some(RangeSnapshotId(id.client << 32 | id.counter));
        self.pause_ticks = [0, 2, 30][ctx.random.index(3)];
        let needs_check = self.requests.len() > 1 || self.pause_ticks > 0;
        let partitions: Vec<PartitionId> = self.requests.drain(..).map(|(partition, _)| partition).collect();
        for purpose in [RangePurpose::List, RangePurpose::Check, RangePurpose::Open] {
            let query = RangeQuery { purpose, pause_ticks: self.pause_ticks, ..self.listed.query.clone() };
            if purpose != RangePurpose::Check || needs_check {
                self.requests.extend(partitions.iter().map(|partition| (*partition, query.clone())));
            }
        }
        self
    }

    fn take(&mut self, ctx: &mut Context, page: Page) {
        let Some((partition, query)) = self.requests.pop() else { return };
        if query.purpose == RangePurpose::Open {
            self.positions.insert(partition, page.at);
        }
        if !query.is_for_page() {
            let has_opened =
                self.listed.opened.is_none() && self.requests.last().is_some_and(|(_, next)| next.is_for_page());
            if has_opened {
                ctx.invariants.opened(&mut self.listed, WALL_CLOCK_MS + ctx.now / MS);
            }
            return;
        }
        // The page of a snapshot is shorter if keys on it have expired.
        let must_be_full = page.resume.is_some() && query.bytes_max == AMPLE_BYTES && query.snapshot.is_none();
        if must_be_full && page.items.len() < query.records_max {
            ctx.invariants.violated("lists", format!("{partition}: {page:?} ends before the limits of {query:?}"));
        }
        (self.pages, self.draft_of) = (self.pages + 1, page.draft_of);
        self.positions.entry(partition).or_insert(page.at);
        let Listed { items, limit, .. } = &mut self.listed;
        items.extend(page.items.into_iter().map(|item| (item.name, item.value)));
        items.sort_by(|one, other| query.order(&one.0, &other.0));
        items.truncate(*limit);
        let matters = |resume: &Bytes| items.get(*limit - 1).is_none_or(|(last, _)| query.order(resume, last).is_lt());
        if let Some(next) = page.resume.filter(matters).map(|resume| query.continued(&resume)) {
            self.requests.push((partition, next.clone()));
            // Gives up the keys that it has passed.
            if query.snapshot.is_some() && ctx.random.chance(500) {
                self.requests.push((partition, RangeQuery { purpose: RangePurpose::Keep, ..next }));
            }
        }
        // P75 (lists): only a single page needs no second round.
        if self.requests.is_empty() && self.pages > 1 && query.snapshot.is_none() {
            let check = RangeQuery::new(self.deciding_range(), RangePurpose::Check);
            for partition in self.positions.keys() {
                self.requests.insert(ctx.random.index(self.requests.len() + 1), (*partition, check.clone()));
            }
        }
    }

    /// A limit that is reached ends the range.
    fn deciding_range(&self) -> KeyRange {
        let Listed { query, limit, items, .. } = &self.listed;
        items.get(limit - 1).map_or_else(|| query.range.clone(), |(last, _)| query.range_through(last))
    }

    /// Has the list judged. Most lists of a hash tag are followed by a transaction. A draft is judged only if that succeeds.
    fn finish(mut self, ctx: &mut Context) -> Option<Operation> {
        if let Some(home) = self.home.filter(|_| self.listed.query.is_draft) {
            let range =
                ListedRange { range: self.deciding_range(), at: self.positions[&home], draft_of: self.draft_of };
            return (self.pages == 1).then(|| Operation::Listed(range, Box::new(self.listed)));
        }
        ctx.counts.lists += 1;
        ctx.counts.checked_lists += u64::from(self.pages > 1 && self.listed.opened.is_none());
        ctx.counts.snapshot_lists += u64::from(self.listed.opened.is_some());
        ctx.counts.paused_lists += u64::from(self.pause_ticks > 0);
        ctx.invariants.listed(&mut self.listed);
        let home = self.home.filter(|_| ctx.random.chance(800))?;
        let range = ListedRange::new(self.deciding_range(), self.positions[&home]);
        Some(Operation::Listed(range, Box::new(self.listed)))
    }
}

/// Writes a key, which may expire, or deletes it.
fn mutation(ctx: &mut Context, id: RequestId) -> Operation {
    let (key, value) = (any_key(ctx), Bytes::from(format!("{}.{}", id.client, id.counter)));
    let end_ms = WALL_CLOCK_MS + ctx.now / MS + ctx.random.between(1, 200);
    let kind = match ctx.random.below(3) {
        0 => MutationKind::Delete,
        1 => MutationKind::Put(value),
        _ => {
            ctx.invariants.expiring_value(value.clone(), end_ms);
            MutationKind::PutExpiring { value, lifetime: Lifetime::until(end_ms) }
        }
    };
    let partition = ctx.plan.partition_count().partition_of(&key);
    let mutation = Mutation { key, kind, condition: Condition::None, fence: None };
    Operation::Write(partition, RequestBody::Mutate { id, stamp: Stamp(BEGINNING_MS + ctx.now / MS), mutation }, None)
}

/// Writes and deletes up to three keys of any partitions. With a range, it may also write nothing.
fn transaction(ctx: &mut Context, id: RequestId, depends_on: Option<(ListedRange, Listed)>) -> Operation {
    let (range, listed) = depends_on.unzip();
    let mut writes: Vec<Write> = Vec::new();
    for _ in 0..ctx.random.between(if range.is_some() { 0 } else { 2 }, 3) {
        let key = any_key(ctx);
        writes.retain(|(other, _)| *other != key);
        writes.push((key, ctx.random.chance(600).then(|| format!("{}.{}", id.client, id.counter).into())));
    }
    let step = |(key, value): Write| match value {
        Some(value) => TransactionOperation::Put { key, value },
        None => TransactionOperation::Delete { key },
    };
    // The prefix comes first, and so chooses the home.
    let conditions = range.iter().map(|listed| (listed.range.prefix.clone(), Condition::None)).collect();
    let transaction =
        Transaction { conditions, then: writes.iter().cloned().map(step).collect(), ..Transaction::default() };
    let home = ctx.plan.partition_count().partition_of(transaction.first_key().expect("it has a range or a write"));
    ctx.invariants.transacting(id, writes, listed.clone());
    let (stamp, ranges) = (Stamp(BEGINNING_MS + ctx.now / MS), range.into_iter().collect());
    let listed = listed.map(|listed| (Box::new(listed), ctx.invariants.instant()));
    Operation::Write(home, RequestBody::Transact { id, stamp, transaction, ranges }, listed)
}
