//! Clients that write, each one request at a time, and that know for how long they have been waiting.
//!
//! Like the real client, a writer tries again as soon as there is a reason: a refusal, a new term, or a new connection.

use super::majority::has_majority;
use super::outages::Outages;
use super::plan::{Load, PartitionLoad};
use crate::event_queue::{BEGINNING_MS, MS, Micros, SECOND};
use crate::events::{Request, RequestBody, WorldEvent};
use crate::network::Endpoint;
use crate::world::World;
use bytes::Bytes;
use replcore::Answer;
use types::{
    Mutation, MutationKind, PartitionCount, PartitionId, RequestId, Stamp, Term, Transaction, TransactionOperation,
};

/// How often the writers act.
pub(super) const STEP: Micros = 10 * MS;
/// An attempt without any answer is repeated after this time.
const ATTEMPT_MAX: Micros = SECOND;
const TRANSACTION_PAUSE: Micros = 200 * MS;

pub(super) struct Writers(Vec<Writer>);

pub(super) struct Writer {
    /// Several for a transaction. The first one coordinates it.
    pub(super) partitions: Vec<PartitionId>,
    /// For each of the partitions, a hash tag that belongs to it.
    tags: Vec<String>,
    load: PartitionLoad,
    /// How many of its keys it has written.
    done: usize,
    acknowledged: usize,
    next_at: Micros,
    open: Option<Open>,
    attempts: u64,
}

/// A write that is not acknowledged yet.
struct Open {
    since: Micros,
    /// When the last attempt was sent, and for which term. `None` if it was refused.
    attempt: Option<(Micros, Term)>,
}

impl Writers {
    pub(super) fn new(load: &Load, count: PartitionCount) -> Writers {
        let tag = |partition: &PartitionId| {
            let mut tags = (0u32..).map(|number| format!("{{{number}}}"));
            tags.find(|tag| count.partition_of(tag.as_bytes()) == *partition).unwrap_or_default()
        };
        let writer = |partitions: Vec<PartitionId>, load| {
            let tags = partitions.iter().map(tag).collect();
            Writer { partitions, tags, load, done: 0, acknowledged: 0, next_at: 0, open: None, attempts: 0 }
        };
        let single = count.ids().zip(&load.partitions).map(|(partition, load)| writer(vec![partition], *load));
        let short = PartitionLoad { keys: 1, value_bytes: 8, pause: TRANSACTION_PAUSE, delete_permille: 0 };
        let several = load.transactions.iter().map(|pair| writer(pair.map(PartitionId).into(), short));
        Writers(single.chain(several).collect())
    }

    pub(super) fn have_filled(&self) -> bool {
        self.0.iter().all(|writer| writer.done >= writer.load.keys)
    }

    pub(super) fn add_keys(&mut self, percent: usize) {
        self.0.iter_mut().for_each(|writer| writer.load.keys += writer.load.keys * percent / 100);
    }

    /// How many single writes to this partition were acknowledged.
    pub(super) fn acknowledged(&self, partition: PartitionId) -> usize {
        self.0[partition.0 as usize].acknowledged
    }

    /// The writers that wait, each with its number, and since when it does.
    pub(super) fn waiting(&self) -> impl Iterator<Item = (usize, &Writer, Micros)> {
        self.0.iter().enumerate().filter_map(|(number, writer)| Some((number, writer, writer.open.as_ref()?.since)))
    }

    /// Since when the single write to this partition has waited, if there is one.
    pub(super) fn waits_since(&self, partition: PartitionId) -> Option<Micros> {
        Some(self.0[partition.0 as usize].open.as_ref()?.since)
    }

    pub(super) fn step(&mut self, world: &mut World, outages: &Outages) {
        for (client, writer) in self.0.iter_mut().enumerate() {
            writer.step(world, outages, client);
        }
    }

    pub(super) fn receive(
        &mut self,
        world: &mut World,
        outages: &Outages,
        (client, number): (usize, u64),
        answer: &Answer,
    ) {
        let writer = &mut self.0[client];
        let Some(open) = writer.open.as_mut().filter(|_| number == writer.attempts) else { return };
        if !matches!(answer, Answer::Written { .. } | Answer::Transacted { .. } | Answer::NotFound) {
            open.attempt = None;
            return;
        }
        world.ctx.counts.answered += 1;
        writer.acknowledged += 1;
        writer.done = writer.load.keys.min(writer.done + 1);
        writer.next_at = if writer.done < writer.load.keys { 0 } else { open.since + writer.load.pause };
        writer.open = None;
        writer.step(world, outages, client);
    }
}

impl Writer {
    fn step(&mut self, world: &mut World, outages: &Outages, client: usize) {
        let (ctx, partition) = (&mut world.ctx, self.partitions[0]);
        if ctx.now < self.next_at {
            return;
        }
        let Some(configuration) = world.viewleaders.view().and_then(|view| view.configuration(partition)) else {
            return;
        };
        // A storage node would refuse the write at once.
        if self.open.is_none() && !has_majority(configuration, |node| !ctx.is_low(node)) {
            return;
        }
        let open = self.open.get_or_insert_with(|| {
            ctx.counts.operations += 1;
            Open { since: ctx.now, attempt: None }
        });
        let Some(node) = configuration.primary().and_then(|primary| ctx.machine_of.get(&primary).copied()) else {
            return;
        };
        let may_be_answered = |(sent, term): (Micros, Term)| {
            term == configuration.term && sent > outages.changed_at(node) && ctx.now < sent + ATTEMPT_MAX
        };
        if open.attempt.is_some_and(may_be_answered) {
            return;
        }
        open.attempt = Some((ctx.now, configuration.term));
        self.attempts += 1;
        let (id, stamp) =
            (RequestId { client: client as u64, counter: self.attempts }, Stamp(BEGINNING_MS + ctx.now / MS));
        let value = Bytes::from(format!("{:<1$}", self.attempts, self.load.value_bytes));
        let is_filled = self.done >= self.load.keys;
        let body = match &self.tags[..] {
            [tag] => {
                let key = Bytes::from(format!(
                    "{tag}{}",
                    if is_filled { ctx.random.index(self.load.keys) } else { self.done }
                ));
                let kind = if is_filled && ctx.random.chance(self.load.delete_permille) {
                    MutationKind::Delete
                } else {
                    MutationKind::Put(value)
                };
                RequestBody::Mutate {
                    id,
                    stamp,
                    mutation: Mutation { key, kind, condition: Default::default(), fence: None },
                }
            }
            tags => {
                let put =
                    |tag| TransactionOperation::Put { key: format!("{tag}t{client}").into(), value: value.clone() };
                let transaction = Transaction { then: tags.iter().map(put).collect(), ..Transaction::default() };
                RequestBody::Transact { id, stamp, transaction, ranges: Vec::new() }
            }
        };
        let request = Request::new(client, self.attempts, partition, body, ATTEMPT_MAX);
        ctx.send(Endpoint::Clients, Endpoint::Node(node), WorldEvent::Request { node, request });
    }
}
