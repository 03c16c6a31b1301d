//! The thinnest storage node around real replicas. Its disk takes no time and loses nothing, and nothing is ever applied: all
//! keys stay in the log.

use super::hosts::{NODES, environment};
use crate::network::{Host, Network, address};
use crate::world::ms;
use bytes::Bytes;
use client::NodeStreams;
use daemon::Environment;
use dispatcher::{Failure, Response};
use parking_lot::Mutex;
use replcore::{
    Answer, Effect, Event, Gathering, GrantQuestions, Proposal, Recovered, Replica, RequestDigest, RequestHandle,
    Settings, State, StateDamaged, TransactionProposal, VersionOffset,
};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use storaged::watches::{LogReader, ShardWatches, WatchHost, WatchInput};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};
use types::{
    AttemptId, ClusterId, Epoch, ErrorCode, Generation, GrantAnswer, NodeId, PartitionCount, PartitionId, Record,
    RecordKey, RecordKind, Seq, Stamp, View,
};
use wire::grant_questions::places_to_wire;
use wire::requests::{ClientOperation, LogOutcome};
use wire::v1;
use wire::v1::node_message::Message as Report;

const TICK: Duration = ms(20);

const LOG_READER: LogReader<'_> = LogReader { agreed_ms: &|| 0, offset: VersionOffset(0) };

pub(super) type Answers = mpsc::UnboundedSender<v1::Response>;

/// An event for a replica of another node: when it arrives, and where it comes from.
type Mail = (Instant, Host, PartitionId, Event);

struct NothingApplied;

impl State for NothingApplied {
    fn get(&self, _: Generation, _: &RecordKey) -> Result<Option<Record>, StateDamaged> {
        Ok(None)
    }

    fn list(&self, _: Generation, _: RecordKind) -> Result<Vec<(Bytes, Record)>, StateDamaged> {
        Ok(Vec::new())
    }
}

#[derive(Clone)]
struct Waiting {
    answers: Answers,
    number: u64,
    /// If the partition is one of several in a read of a range.
    whole: Option<Arc<Mutex<Gathering<ErrorCode>>>>,
    partition: PartitionId,
    deadline: Instant,
}

#[derive(Default)]
pub(super) struct Inner {
    pub(super) id: NodeId,
    /// Empty until the node is accepted.
    replicas: Vec<Replica>,
    waiting: BTreeMap<RequestHandle, Waiting>,
    last_handle: u64,
    watches: ShardWatches,
    /// For the session.
    pub(super) reports: Vec<Report>,
    pub(super) grant_questions: GrantQuestions,
    /// By partition: the term in which it is served here, or 0.
    pub(super) serving: BTreeMap<u32, u64>,
}

pub(super) struct Node {
    pub(super) host: Host,
    pub(super) environment: Environment,
    pub(super) view: watch::Sender<Arc<View>>,
    pub(super) inner: Mutex<Inner>,
    /// A replica has a question for the session.
    pub(super) asks: Notify,
    began: Instant,
    forwarding: NodeStreams,
    mailboxes: BTreeMap<String, mpsc::UnboundedSender<Mail>>,
}

pub(super) fn start_all(network: &Network) -> Vec<Arc<Node>> {
    let (senders, receivers): (Vec<_>, Vec<_>) = NODES.map(|_| mpsc::unbounded_channel()).into_iter().unzip();
    let mailboxes: BTreeMap<_, _> = NODES.map(address).into_iter().zip(senders).collect();
    let start = |(host, mail)| {
        let environment = environment(network, host);
        let no_view = View::new(ClusterId::NONE, PartitionCount::new(1).expect("a power of two"), 3);
        let node = Arc::new(Node {
            host,
            view: watch::Sender::new(Arc::new(no_view)),
            inner: Mutex::default(),
            asks: Notify::new(),
            began: Instant::now(),
            forwarding: NodeStreams::through(environment.connector()),
            mailboxes: mailboxes.clone(),
            environment,
        });
        tokio::spawn(node.clone().receive(network.clone(), mail));
        tokio::spawn(node.clone().tick());
        node
    };
    NODES.into_iter().zip(receivers).map(start).collect()
}

impl Node {
    pub(super) fn view(&self) -> Arc<View> {
        self.view.borrow().clone()
    }

    pub(super) fn accepted(&self, id: NodeId, at: Epoch, partitions: PartitionCount) {
        let mut inner = self.inner.lock();
        if inner.replicas.is_empty() {
            let replica = |partition| Replica::new(id, partition, at, Settings::default(), Recovered::default());
            inner.replicas = partitions.ids().map(replica).collect::<Result<_, _>>().expect("nothing to decode");
            inner.id = id;
        }
    }

    pub(super) fn learn(&self, view: View) {
        if view.epoch <= self.view().epoch {
            return;
        }
        let view = Arc::new(view);
        let before = self.view.send_replace(view.clone());
        self.set_boot(view.level);
        let new_primaries = before.has_map().then(|| Event::new_primaries(&before, &view)).flatten();
        for (partition, configuration) in view.partition_count.ids().zip(view.configurations.iter()) {
            self.step(partition, Event::View { epoch: view.epoch, configuration: configuration.clone() });
            new_primaries.iter().for_each(|event| self.step(partition, event.clone()));
        }
        self.forwarding.fail_moved(&view);
    }

    fn set_boot(&self, level: types::ProtocolLevel) {
        let Inner { id, replicas, .. } = &mut *self.inner.lock();
        replicas.iter_mut().for_each(|replica| replica.set_boot(types::BootId(100 + id.0 as u32), level));
    }

    async fn receive(self: Arc<Node>, network: Network, mut mail: mpsc::UnboundedReceiver<Mail>) {
        while let Some((at, from, partition, event)) = mail.recv().await {
            if at > Instant::now() {
                sleep_until(at).await;
            }
            if network.passes(from, self.host) {
                self.step(partition, event);
            }
        }
    }

    async fn tick(self: Arc<Node>) {
        loop {
            sleep(TICK).await;
            let events: Vec<(PartitionId, Event)> = {
                let inner = self.inner.lock();
                let late = inner.waiting.iter().filter(|(_, waiting)| waiting.deadline <= Instant::now());
                let late = late.map(|(handle, it)| (it.partition, Event::RequestsTimedOut { handles: vec![*handle] }));
                let busy = inner.replicas.iter().filter(|replica| replica.needs_tick());
                late.chain(busy.map(|replica| (replica.partition(), Event::Tick))).collect()
            };
            events.into_iter().for_each(|(partition, event)| self.step(partition, event));
            self.on_checks(None, GrantQuestions::give_up);
        }
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }

    /// Gives this answer to the checks that `which` returns.
    pub(super) fn on_checks(
        &self,
        answer: Option<GrantAnswer>,
        which: impl FnOnce(&mut GrantQuestions, u64) -> Vec<AttemptId>,
    ) {
        let (checks, answer) = (which(&mut self.inner.lock().grant_questions, self.now_ms()), answer.map(Arc::new));
        checks
            .into_iter()
            .for_each(|check| self.step(check.home, Event::GrantsChecked { check, answer: answer.clone() }));
    }

    /// Passes a client's request to a replica, or on to the primary.
    pub(super) fn request(self: &Arc<Node>, request: v1::Request, answers: &Answers) {
        let operation = ClientOperation::from_wire(request.operation).expect("the library checks its requests");
        let (view, answers, number) = (self.view(), answers.clone(), request.number);
        let (partition, patience) = (operation.partition(view.partition_count), ms(request.timeout_ms.into()));
        let id = self.inner.lock().id;
        match view.primary(partition) {
            Some(primary) if primary.id == id => {}
            Some(_) if !request.forwarded => {
                let forwarded = v1::Request { forwarded: true, operation: Some(operation.to_wire()), ..request };
                let node = self.clone();
                return self.forwarding.send_to_primary(&view, partition, forwarded, patience, move |answer| {
                    let code = match answer {
                        Ok(response) => return drop(answers.send(v1::Response { number, ..response })),
                        Err(unanswered) if unanswered.may_have_arrived && operation.changes() => ErrorCode::Unknown,
                        Err(_) => ErrorCode::Unavailable,
                    };
                    node.answer(id, &answers, number, Answer::Error(code));
                });
            }
            _ => return self.answer(id, &answers, number, Answer::Error(ErrorCode::NotPrimary)),
        }
        let waiting = Waiting { answers, number, whole: None, partition, deadline: Instant::now() + patience };
        let ClientOperation::ReadRange(read) = operation else {
            return self.step(partition, event_for(self.wait(waiting), operation, view.partition_count));
        };
        // The partitions that it doesn't lead refuse.
        let whole = Some(Arc::new(Mutex::new(Gathering::new(read.query.purpose, read.partitions.len()))));
        for (partition, at) in read.partitions {
            let handle = self.wait(Waiting { whole: whole.clone(), partition, ..waiting.clone() });
            self.step(partition, Event::read_range(handle, read.query.clone(), at));
        }
    }

    fn wait(&self, waiting: Waiting) -> RequestHandle {
        let inner = &mut *self.inner.lock();
        inner.last_handle += 1;
        inner.waiting.insert(RequestHandle(inner.last_handle), waiting);
        RequestHandle(inner.last_handle)
    }

    fn answer(&self, id: NodeId, answers: &Answers, number: u64, answer: Answer) {
        let result = match answer {
            Answer::Error(code) => Err(Failure { epoch: self.view().epoch, ..Failure::new(code, format!("{code:?}")) }),
            answer => Ok(answer),
        };
        let _gone = answers.send(storaged::response_to_wire(number, Response { node: id, result }));
    }

    pub(super) fn step(&self, partition: PartitionId, event: Event) {
        let inner = &mut *self.inner.lock();
        let mut events = VecDeque::from([event]);
        while let Some(replica) = inner.replicas.get_mut(partition.0 as usize)
            && let Some(event) = events.pop_front()
        {
            let mut effects = Vec::new();
            replica.step(event, &NothingApplied, &mut effects);
            replica.step(Event::Flush, &NothingApplied, &mut effects);
            events.extend(effects.into_iter().filter_map(|effect| self.carry_out(inner, partition, effect)));
        }
        inner
            .replicas
            .get(partition.0 as usize)
            .into_iter()
            .for_each(|replica| inner.watches.send_committed(replica, LOG_READER));
    }

    /// Returns the event that answers the effect at once.
    fn carry_out(&self, inner: &mut Inner, of: PartitionId, effect: Effect) -> Option<Event> {
        let (view, partition) = (self.view(), of.0);
        let post = |to: &types::NodeInfo, partition, event| {
            let _ending = self.mailboxes[&to.address].send((Instant::now() + ms(1), self.host, partition, event));
        };
        match effect {
            Effect::Persist { index, .. } => return Some(Event::Persisted { through: index }),
            Effect::ScanState { handle, .. } => {
                return Some(Event::Scanned { handle, applied: Seq(0), records: Vec::new(), ended: true });
            }
            Effect::Send { to, message } => post(view.nodes.get(&to)?, of, Event::Message { from: inner.id, message }),
            Effect::SendToPartition { partition, message } => {
                post(view.primary(partition)?, partition, Event::FromPartition { message });
            }
            Effect::Reply { handle, answer } => {
                let Waiting { answers, number, whole, .. } = inner.waiting.remove(&handle)?;
                let answer = match (whole, answer) {
                    (None, answer) => Ok(answer),
                    (Some(whole), Answer::Error(code)) => whole.lock().add(of, Err(code))?,
                    (Some(whole), answer) => whole.lock().add(of, Ok(answer))?,
                };
                self.answer(inner.id, &answers, number, answer.unwrap_or_else(Answer::Error));
            }
            Effect::Serving { term } => {
                inner.serving.insert(partition, term.unwrap_or_default().0);
                if term.is_none() {
                    inner.watches.end(of, ErrorCode::NotPrimary);
                }
            }
            Effect::ReportActivated { term } => {
                inner.reports.push(Report::Activated(v1::Activated { partition, term: term.0 }));
            }
            Effect::ReportStuck { term, unreachable, holder, waited_ticks } => {
                inner.reports.push(Report::Stuck(v1::Stuck {
                    partition,
                    term: term.0,
                    unreachable: unreachable.iter().map(|node| node.0).collect(),
                    holder: holder.unwrap_or_default().0,
                    waited_ms: waited_ticks * TICK.as_millis() as u32,
                }));
            }
            Effect::CheckGrants { check, question } => {
                inner.grant_questions.add(check, question);
                self.asks.notify_one();
            }
            Effect::ReportKeysGone { lease } => {
                inner.reports.push(Report::LeaseKeysGone(places_to_wire([(lease, of)])));
            }
            // The rest is about snapshots, damage and lifetimes, or comes with the session anyway.
            _ => {}
        }
        None
    }
}

impl WatchHost for Node {
    fn view(&self) -> Arc<View> {
        Node::view(self)
    }

    async fn send(&self, input: WatchInput) {
        let Inner { watches, replicas, .. } = &mut *self.inner.lock();
        watches.on_input(input);
        while watches.wants_to_wake() {
            watches.woken();
            watches.catch_up(LOG_READER, |partition| replicas.get(partition.0 as usize).ok_or(ErrorCode::Unavailable));
        }
    }
}

fn event_for(handle: RequestHandle, operation: ClientOperation, partitions: PartitionCount) -> Event {
    let forget_before = Stamp(0);
    match operation {
        ClientOperation::Get(key) => Event::Read { handle, key },
        ClientOperation::Collect(keys) => Event::ReadKeys { handle, keys },
        ClientOperation::ReadRange(_) => unreachable!("it has an event for each partition"),
        ClientOperation::Mutate(mutation, id, stamp) => {
            let digest = RequestDigest::of_mutation(&mutation);
            Event::Mutate { handle, proposal: Proposal { id, digest, stamp, mutation, forget_before } }
        }
        ClientOperation::Transact(transaction, on_failure, log, ranges, rank, id, stamp) => {
            let digest = RequestDigest::of_transaction(&transaction, on_failure);
            let (parts, logs_outcome) = (transaction.split_ranked(partitions, rank), log == LogOutcome::Always);
            let proposal =
                TransactionProposal { id, digest, stamp, parts, ranges, on_failure, logs_outcome, forget_before };
            Event::Transact { handle, proposal: Box::new(proposal) }
        }
    }
}
