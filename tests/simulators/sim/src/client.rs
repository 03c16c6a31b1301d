//! Clients. Each has one operation at a time, retries it until it is answered or too old, and records the outcome.
//! Clients compete for a few keys, keep outdated views until something goes wrong, and sometimes ask the wrong node.

use crate::checker::{Action, Operation, Response};
use crate::context::Context;
use crate::event_queue::{BEGINNING_MS, GRANT, MS, Micros};
use crate::events::{ClientTimer, Request, RequestBody, WorldEvent};
use crate::network::Endpoint;
use crate::receipts::Receipts;
use crate::transaction_client::{self, Collecting, Next};
use bytes::Bytes;
use replcore::{Answer, KeyVersion};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::receipt::Receipt;
use types::{
    Condition, ErrorCode, Fence, FencingToken, Mutation, MutationKind, NodeId, OperationResult, Record, RequestId,
    Stamp, Transaction, View,
};

/// How long an operation is retried.
const OPERATION: Micros = 1_500 * MS;

#[derive(Debug)]
pub(crate) struct Client {
    number: usize,
    skew_ms: i64,
    view: Option<Arc<View>>,
    /// For reads with receipts. It lags behind `view`, so that such reads often meet a deposed primary.
    lagging_view: Option<Arc<View>>,
    operations: u64,
    open: Option<PendingOperation>,
    /// The last known record of each key.
    seen: BTreeMap<Bytes, Record>,
    /// Keys to read at the end.
    to_read: Vec<Bytes>,
    stopped: bool,
    receipts: Receipts,
    history: Vec<Operation>,
    /// Operations without a known outcome, by their position in `history`.
    unknown: Vec<(usize, RequestId)>,
}

#[derive(Debug)]
struct PendingOperation {
    number: u64,
    key: Bytes,
    action: Action,
    /// Set while a read-only transaction is tried without locks.
    collecting: Option<Collecting>,
    stamp: Stamp,
    fence: Option<Fence>,
    called_at: Micros,
    attempts: Vec<AttemptState>,
    /// One of the final reads, which are retried forever.
    must: bool,
}

impl PendingOperation {
    /// Takes the records that a partition returned; `None` if they answer an earlier attempt.
    fn collected(&mut self, attempt: u32, found: Vec<KeyVersion>) -> Option<Next> {
        let Action::Transact(transaction) = &self.action else { return None };
        if attempt as usize + 1 != self.attempts.len() {
            return None;
        }
        let keys = transaction.then.iter().map(|operation| operation.key().clone());
        Some(self.collecting.as_mut()?.take(found, keys))
    }
}

/// The outcome of one attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum AttemptState {
    Unanswered,
    NotDone,
    /// The number of attempts that had been sent when the client response this.
    Unknown {
        sent: u32,
    },
}

impl Client {
    pub(crate) fn new(number: usize, ctx: &mut Context) -> Client {
        let most = ctx.plan.clock_skew_ms;
        let skew_ms = ctx.random.between(0, 2 * most) as i64 - most as i64;
        Client {
            number,
            skew_ms,
            view: None,
            lagging_view: None,
            operations: 0,
            open: None,
            seen: BTreeMap::new(),
            to_read: Vec::new(),
            stopped: false,
            receipts: Receipts::default(),
            history: Vec::new(),
            unknown: Vec::new(),
        }
    }

    /// Starts no new operations, apart from a read of each of these keys.
    pub(crate) fn stop(&mut self, ctx: &mut Context, to_read: Vec<Bytes>) {
        self.stopped = true;
        self.to_read = to_read;
        if self.open.is_none() {
            self.after(ctx, 1, ClientTimer::Next);
        }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.open.is_none() && self.to_read.is_empty()
    }

    /// The history. Operations with an unknown outcome are left out if they were never committed, because each one
    /// could double the time of the check. If such an operation had an effect anyway, the check fails.
    pub(crate) fn into_history(mut self, was_done: impl Fn(RequestId) -> bool) -> Vec<Operation> {
        self.give_up();
        for (at, request) in self.unknown.into_iter().rev() {
            if !was_done(request) {
                self.history.remove(at);
            }
        }
        self.history
    }

    fn request(&self, number: u64) -> RequestId {
        RequestId { client: self.number as u64 + 1, counter: number }
    }

    fn after(&self, ctx: &mut Context, delay: Micros, what: ClientTimer) {
        ctx.after(delay, WorldEvent::Client { client: self.number, what });
    }

    pub(crate) fn handle(&mut self, ctx: &mut Context, what: ClientTimer, newest: Option<&Arc<View>>) {
        match what {
            ClientTimer::Next => self.next(ctx, newest),
            ClientTimer::TimedOut { number, attempt } => {
                let is_last =
                    |open: &PendingOperation| open.number == number && open.attempts.len() == attempt as usize + 1;
                if self.open.as_ref().is_some_and(is_last) {
                    if !ctx.random.chance(ctx.plan.same_node_permille) || ctx.healed {
                        self.look_for_view(ctx, newest);
                    }
                    self.retry(ctx);
                }
            }
            ClientTimer::Retry { number, attempt } => {
                let is_last =
                    |open: &PendingOperation| open.number == number && open.attempts.len() == attempt as usize + 1;
                if self.open.as_ref().is_some_and(is_last) {
                    // The node has said that it is the wrong one.
                    if ctx.random.chance(500) {
                        self.look_for_view(ctx, newest);
                    }
                    self.retry(ctx);
                }
            }
        }
    }

    fn next(&mut self, ctx: &mut Context, newest: Option<&Arc<View>>) {
        if self.open.is_some() {
            return;
        }
        let (key, action, must) = if self.stopped {
            let Some(key) = self.to_read.pop() else { return };
            (key, Action::Get, true)
        } else {
            let (key, action) = self.draw(ctx);
            (key, action, false)
        };
        let collecting = match &action {
            Action::Transact(transaction)
                if transaction.is_read_only() && transaction.conditions.is_empty() && ctx.random.chance(700) =>
            {
                let keys: Vec<Bytes> = transaction.keys().cloned().collect();
                Some(Collecting::new(ctx.plan.partitions, &keys))
            }
            _ => None,
        };
        if self.view.is_none() {
            self.look_for_view(ctx, newest);
        }
        self.operations += 1;
        ctx.counts.operations += 1;
        let stamp = Stamp((BEGINNING_MS + ctx.now / MS).saturating_add_signed(self.skew_ms));
        let (number, called_at) = (self.operations, ctx.now);
        let fence = self.choose_fence(ctx, &action);
        if let Some(fence) = &fence {
            ctx.invariants.fenced(self.request(number), fence, called_at);
        }
        let attempts = Vec::new();
        self.open = Some(PendingOperation { number, key, action, collecting, stamp, fence, called_at, attempts, must });
        self.attempt(ctx);
    }

    /// Chooses the next operation.
    fn draw(&mut self, ctx: &mut Context) -> (Bytes, Action) {
        if !ctx.random.chance(ctx.plan.hot_permille) {
            let key = ctx.random.below(ctx.plan.keys as u64);
            let key = Bytes::from(format!("k{key}"));
            return (key.clone(), self.choose(ctx, &key));
        }
        if ctx.random.chance(300) {
            let key = ctx.plan.hot[ctx.random.index(ctx.plan.hot.len())].clone();
            return (key.clone(), self.choose(ctx, &key));
        }
        let value = format!("{}.{}", self.number, self.operations + 1);
        let transaction = transaction_client::draw(&mut ctx.random, &ctx.plan, &self.seen, &value);
        let key = transaction.first_key().cloned().unwrap_or_default();
        (key, Action::Transact(transaction))
    }

    fn choose(&mut self, ctx: &mut Context, key: &Bytes) -> Action {
        let random = &mut ctx.random;
        let chance = random.below(100);
        if chance < 35 {
            return Action::Get;
        }
        let value = Bytes::from(format!("{}.{}", self.number, self.operations + 1));
        let kind = if chance < 88 { MutationKind::Put(value) } else { MutationKind::Delete };
        let condition = match (random.below(8), self.seen.get(key)) {
            (0, _) => Condition::Absent,
            (1, _) => Condition::Present,
            (2 | 3, Some(record)) => Condition::Value(record.value.clone()),
            (4, Some(record)) => Condition::Version(record.seq),
            _ => Condition::None,
        };
        Action::Mutate { kind, condition }
    }

    /// Some writes carry a fencing token. Tokens grow with time, and some are old.
    fn choose_fence(&self, ctx: &mut Context, action: &Action) -> Option<Fence> {
        if !action.changes() || !ctx.random.chance(250) {
            return None;
        }
        let age = if ctx.random.chance(300) { ctx.random.below(4) } else { 0 };
        let token = FencingToken((1 + ctx.now / GRANT).saturating_sub(age).max(1));
        let fence = Fence::new(Bytes::from_static(b"lock"), token);
        // A second lock, whose grant may have ended just now.
        let outer = FencingToken((token.0 - ctx.random.below(2)).max(1));
        Some(if ctx.random.chance(100) { fence.and(&Fence::new("outer", outer)) } else { fence })
    }

    fn attempt(&mut self, ctx: &mut Context) {
        let Some(open) = &mut self.open else { return };
        let attempt = open.attempts.len() as u32;
        open.attempts.push(AttemptState::Unanswered);
        let number = open.number;
        let id = RequestId { client: self.number as u64 + 1, counter: number };
        let partitions =
            types::PartitionCount::new(ctx.plan.partitions).expect("a plan's partitions are a power of two");
        let mut partition = partitions.partition_of(&open.key);
        let mut vouched = None;
        let body = match &open.action {
            Action::Transact(transaction) => match &open.collecting {
                Some(collecting) => {
                    let (of, keys) = collecting.part().clone();
                    partition = of;
                    RequestBody::Collect(keys)
                }
                None => {
                    let transaction = Transaction { fence: open.fence.clone(), ..transaction.clone() };
                    RequestBody::Transact { id, stamp: open.stamp, transaction, ranges: Vec::new() }
                }
            },
            Action::Get => {
                if self.lagging_view.is_none() || ctx.random.chance(100) {
                    self.lagging_view.clone_from(&self.view);
                }
                let view = self.lagging_view.as_ref().filter(|_| attempt == 0 && ctx.random.chance(400));
                vouched = view.and_then(|view| self.receipts.ask(ctx, (self.number, number), view, partition));
                RequestBody::Get(open.key.clone())
            }
            Action::Mutate { kind, condition } => RequestBody::Mutate {
                id,
                stamp: open.stamp,
                mutation: Mutation {
                    key: open.key.clone(),
                    kind: kind.clone(),
                    condition: condition.clone(),
                    fence: open.fence.clone(),
                },
            },
        };
        let view = if vouched.is_some() { &self.lagging_view } else { &self.view };
        let primary = view.as_ref().and_then(|view| view.configuration(partition)?.primary());
        // Followers forward gets.
        let elsewhere_permille = if matches!(body, RequestBody::Get(_)) && vouched.is_none() { 250 } else { 60 };
        let node = match primary.and_then(|id: NodeId| ctx.machine_of.get(&id).copied()) {
            Some(node) if !ctx.random.chance(elsewhere_permille) => node,
            _ => ctx.random.index(ctx.plan.nodes),
        };
        let node = ctx.near_follower(view.as_deref().filter(|_| vouched.is_none()), partition).unwrap_or(node);
        let timeout = ctx.between(20 * MS, 500 * MS);
        let request = Request { attempt, vouched, ..Request::new(self.number, number, partition, body, timeout) };
        let (now, client, key) = (ctx.now, self.number, open.key.clone());
        let at = ctx.disks[node].id.unwrap_or_default();
        ctx.trace.note(now, &[10, client as u64, number, u64::from(attempt), node as u64], || {
            let key = key.escape_ascii();
            format!("client {client}: operation {number} on {key}, attempt {attempt}, at {at}: {:?}", request.body)
        });
        ctx.send(Endpoint::Clients, Endpoint::Node(node), WorldEvent::Request { node, request });
        // Sometimes the client gives up although an answer is on its way.
        let waits = if ctx.random.chance(100) { timeout / 2 } else { timeout + 20 * MS };
        self.after(ctx, waits, ClientTimer::TimedOut { number, attempt });
    }

    fn retry(&mut self, ctx: &mut Context) {
        let Some(open) = &self.open else { return };
        if !open.must && ctx.now > open.called_at + OPERATION {
            self.give_up();
            ctx.counts.unknown += 1;
            return self.think(ctx);
        }
        self.attempt(ctx);
    }

    /// Takes the newest view, or that of some node.
    fn look_for_view(&mut self, ctx: &mut Context, newest: Option<&Arc<View>>) {
        let from_node = ctx.disks[ctx.random.index(ctx.plan.nodes)].view.clone();
        let found = if ctx.random.chance(500) { newest.cloned().or(from_node) } else { from_node };
        self.view = found.or_else(|| self.view.take());
    }

    pub(crate) fn receive(&mut self, ctx: &mut Context, number: u64, attempt: u32, answer: Answer) {
        if let Some(answer) = self.receipts.pass(number, attempt, answer) {
            self.hear(ctx, number, attempt, answer);
        }
    }

    pub(crate) fn receive_receipt(&mut self, ctx: &mut Context, receipt: Receipt) {
        if let Some((number, answer)) = self.receipts.arrived(receipt) {
            self.hear(ctx, number, 0, answer);
        }
    }

    fn hear(&mut self, ctx: &mut Context, number: u64, attempt: u32, answer: Answer) {
        // P71 (settled retries). The history shows a false promise only in the rare case that an earlier attempt arrives later.
        let settles_all_attempts = matches!(answer, Answer::Transacted { is_logged: true, .. });
        if settles_all_attempts && !ctx.invariants.was_done(self.request(number)) {
            return ctx.invariants.violated("retry", format!("request {number} is called logged, but no log has it"));
        }
        let Some(open) = self.open.as_mut().filter(|open| open.number == number) else { return };
        let response = match answer {
            Answer::Written { outcome, .. } => Response::Written(outcome),
            Answer::Found(record) => Response::Found(record),
            Answer::NotFound => Response::NotFound,
            Answer::ConditionFailed { version } => Response::ConditionFailed(version),
            Answer::Transacted { outcome, .. } => {
                let has_failed = outcome.results.iter().any(|result| matches!(result, OperationResult::Refused(_)));
                let may_fail = transaction_client::on_failure(number) == types::OnFailure::Continue;
                assert!(may_fail || !has_failed, "P26 (the decision): half of a transaction was carried out");
                Response::Transacted(outcome)
            }
            Answer::ReusedId => {
                return ctx.invariants.violated("retry", format!("a retry of request {number} was refused"));
            }
            Answer::Cancelled(_) => {
                ctx.counts.answered += 1;
                return self.hear_error(ctx, attempt, ErrorCode::Invalid);
            }
            Answer::Keys(found) => match open.collected(attempt, found) {
                None => return,
                Some(Next::Done(outcome)) => Response::Transacted(outcome),
                Some(next) => {
                    if next == Next::GiveUp {
                        open.collecting = None;
                    }
                    return self.attempt(ctx);
                }
            },
            // Only `readers` scan.
            Answer::Page(_) | Answer::RangeParts(_) => return,
            Answer::Fenced { .. } | Answer::LeaseEnded(_) => return self.hear_fenced(ctx),
            Answer::Error(code) => return self.hear_error(ctx, attempt, code),
        };
        // P29 (honest outcomes): an unanswered attempt may still arrive and find its condition true. An attempt with an
        // unknown outcome can't take effect any more if this attempt was sent later: the primary would have found it.
        let others_open = open.attempts.iter().enumerate().any(|(other, state)| match state {
            AttemptState::NotDone => false,
            AttemptState::Unknown { sent } => attempt < *sent,
            AttemptState::Unanswered => other != attempt as usize,
        });
        let did_nothing = match &response {
            Response::NotFound | Response::ConditionFailed(_) => true,
            Response::Transacted(outcome) => !settles_all_attempts && !transaction_client::has_changed(outcome),
            _ => false,
        };
        let response = if did_nothing && open.action.changes() && others_open { Response::Unknown } else { response };
        self.remember(ctx, response);
        ctx.counts.answered += 1;
        self.think(ctx);
    }

    /// The write was refused because of its fencing token. It will never take effect, whatever happened to other
    /// attempts.
    fn hear_fenced(&mut self, ctx: &mut Context) {
        self.open = None;
        ctx.counts.answered += 1;
        self.think(ctx);
    }

    fn hear_error(&mut self, ctx: &mut Context, attempt: u32, code: ErrorCode) {
        let Some(open) = &mut self.open else { return };
        let sent = open.attempts.len() as u32;
        let unknown = code == ErrorCode::Unknown;
        open.attempts[attempt as usize] = if unknown { AttemptState::Unknown { sent } } else { AttemptState::NotDone };
        if open.attempts.len() != attempt as usize + 1 {
            return;
        }
        if code.is_retryable() || code == ErrorCode::DeadlineExceeded {
            let number = open.number;
            let delay = ctx.between(MS, 40 * MS);
            return self.after(ctx, delay, ClientTimer::Retry { number, attempt });
        }
        self.give_up();
        self.think(ctx);
    }

    /// Ends the operation without an answer. It leaves no trace in the history if it certainly had no effect.
    fn give_up(&mut self) {
        let Some(open) = &self.open else { return };
        let may_be_done = open.attempts.iter().any(|attempt| *attempt != AttemptState::NotDone);
        if open.action.changes() && may_be_done {
            let (key, called_at, action) = (open.key.clone(), open.called_at, open.action.clone());
            let client = self.number as u64;
            let response = Response::Unknown;
            self.unknown.push((self.history.len(), self.request(open.number)));
            self.history.push(Operation { client, key, called_at, answered_at: called_at, action, response });
        }
        self.open = None;
    }

    fn remember(&mut self, ctx: &mut Context, response: Response) {
        let Some(PendingOperation { number, key, action, called_at, .. }) = self.open.take() else { return };
        if response == Response::Unknown {
            self.unknown.push((self.history.len(), self.request(number)));
        }
        match (&response, &action) {
            (Response::Transacted(outcome), Action::Transact(transaction)) => {
                let branch = if outcome.succeeded { &transaction.then } else { &transaction.otherwise };
                for (step, result) in branch.iter().zip(&outcome.results) {
                    if let OperationResult::Found(record) = result {
                        self.seen.insert(step.key().clone(), record.clone());
                    }
                }
            }
            (Response::Found(record), _) => drop(self.seen.insert(key.clone(), record.clone())),
            (Response::Written(outcome), Action::Mutate { kind: MutationKind::Put(value), .. }) => {
                drop(self.seen.insert(key.clone(), Record { seq: outcome.version, value: value.clone() }));
            }
            _ => {}
        }
        let client = self.number as u64;
        // P86 (exact fences).
        let end_of_grant = ctx.invariants.end_of_grant(self.request(number));
        ctx.counts.exactly_fenced += u64::from(end_of_grant.is_some());
        let answered_at = ctx.now.min(end_of_grant.unwrap_or(ctx.now)).max(called_at);
        let operation = Operation { client, key, called_at, answered_at, action, response };
        let now = ctx.now;
        ctx.trace.note(now, &[11, client, called_at], || format!("client {client}: {operation}"));
        self.history.push(operation);
    }

    fn think(&mut self, ctx: &mut Context) {
        let delay = ctx.between(1, ctx.plan.think_max);
        self.after(ctx, delay, ClientTimer::Next);
    }
}
