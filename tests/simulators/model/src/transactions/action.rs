//! What can happen next, and its consequences.

use super::history::{DURABLE, value_of};
use super::world::{KEYS, PARTITIONS, count, home_of, place};
use super::{PartitionMessage, Request, WorldState};
use crate::fingerprint::hash_of;
use crate::node::{EmptyState, Node};
use crate::viewleaders::{Viewleaders, registration};
use crate::violation::{ASSERTED, RECOVERS};
use bytes::Bytes;
use replcore::{Answer, Effect, Event, Proposal, RequestDigest, RequestHandle, RoleSummary, TransactionProposal};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use types::{
    Batch, BootNonce, Condition, Edit, Incarnation, Mutation, MutationKind, PartitionId, RequestId, Stamp, Transaction,
    TransactionOperation,
};
use viewcore::{Cause, Change, Command, Done};

/// One thing that can happen. A partition stands for its node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// A client's request arrives.
    Ask(u8),
    /// It arrives again.
    Retry(u8),
    /// A client's read of one key arrives.
    Read(PartitionId),
    Deliver(Arc<PartitionMessage>),
    /// A message arrives, and may arrive again later.
    Duplicate(Arc<PartitionMessage>),
    /// Everything written is on disk now.
    Sync(PartitionId),
    /// Time passes, so the node repeats messages that were not answered.
    Tick(PartitionId),
    /// A process dies. So many of its records that were not synced survive.
    Crash(PartitionId, usize),
    /// A process starts, registers, and becomes the primary of a new term.
    Restart(PartitionId),
}

/// The handles of reads are above those of requests and their retries.
const FIRST_READ: u64 = 10_000;
/// The handle of a retry is above that of its request.
const FIRST_RETRY: u64 = 100;

fn node_mut(state: &mut WorldState, partition: PartitionId) -> &mut Node {
    Arc::make_mut(&mut state.nodes[place(partition)])
}

/// Everything that can happen now.
pub(super) fn possible(state: &WorldState, actions: &mut Vec<Action>) {
    let budget = state.budget;
    for (_, message) in &state.messages {
        actions.push(Action::Deliver(message.clone()));
        if budget.duplicates > 0 {
            actions.push(Action::Duplicate(message.clone()));
        }
    }
    let serves = |partition| {
        let replica = state.nodes[place(partition)].replica.as_ref();
        replica.is_some_and(|replica| matches!(replica.role(), RoleSummary::Serving(_)))
    };
    for (number, to_begin) in (0u8..).zip(&state.to_begin) {
        match (serves(home_of(number)), *to_begin) {
            (true, true) => actions.push(Action::Ask(number)),
            (true, false) if budget.retries > 0 => actions.push(Action::Retry(number)),
            _ => {}
        }
    }
    for partition in PARTITIONS {
        let node = &state.nodes[place(partition)];
        if node.replica.is_none() {
            actions.push(Action::Restart(partition));
            continue;
        }
        if !node.pending.is_empty() {
            actions.push(Action::Sync(partition));
        }
        if budget.crashes > 0 {
            actions.extend((0..=node.pending.len()).map(|kept| Action::Crash(partition, kept)));
        }
        if serves(partition) && budget.reads > 0 {
            actions.push(Action::Read(partition));
        }
        if budget.ticks > 0 {
            actions.push(Action::Tick(partition));
        }
    }
}

/// Carries out an action.
pub(super) fn take(state: &mut WorldState, action: Action) {
    match action {
        Action::Ask(number) => {
            state.to_begin[usize::from(number)] = false;
            Arc::make_mut(&mut state.history).begins(number, state.requests);
            ask(state, number, RequestHandle(number.into()));
        }
        Action::Retry(number) => {
            state.budget.retries -= 1;
            Arc::make_mut(&mut state.history).retries(number);
            let retry = 1 + u64::from(state.budget.retries);
            ask(state, number, RequestHandle(FIRST_RETRY * retry + u64::from(number)));
        }
        Action::Read(partition) => {
            let handle = RequestHandle(FIRST_READ + u64::from(state.budget.reads));
            state.budget.reads -= 1;
            let history = Arc::make_mut(&mut state.history);
            history.reads.push((handle, partition, history.known.clone()));
            step(state, partition, vec![Event::Read { handle, key: KEYS[place(partition)].clone() }]);
        }
        Action::Deliver(message) => {
            state.messages.retain(|(_, there)| there != &message);
            deliver(state, &message);
        }
        Action::Duplicate(message) => {
            state.budget.duplicates -= 1;
            deliver(state, &message);
        }
        Action::Sync(partition) => sync(state, partition),
        Action::Tick(partition) => {
            state.budget.ticks -= 1;
            step(state, partition, vec![Event::Tick]);
        }
        Action::Crash(partition, kept) => crash(state, partition, kept),
        Action::Restart(partition) => restart(state, partition),
    }
}

fn ask(state: &mut WorldState, number: u8, handle: RequestHandle) {
    let value = Bytes::copy_from_slice(&value_of(number, state.requests[usize::from(number)]));
    let home = home_of(number);
    let (id, stamp) = (RequestId { client: 1, counter: number.into() }, Stamp(1 + u64::from(number)));
    let mut keys = KEYS.clone();
    // The partition of the first key is the transaction's home.
    keys.rotate_left(place(home));
    let then = match state.requests[usize::from(number)] {
        Request::WriteBoth => keys.map(|key| TransactionOperation::Put { key, value: value.clone() }),
        Request::AppendBoth => keys.map(|key| {
            let edit = Edit::Append(value.clone());
            TransactionOperation::Edit { key, condition: Condition::None, edit }
        }),
        Request::ReadBoth => keys.map(|key| TransactionOperation::Get { key }),
        Request::WriteOne => {
            let key = KEYS[place(home)].clone();
            let mutation = Mutation { key, kind: MutationKind::Put(value), condition: Condition::None, fence: None };
            let digest = RequestDigest::of_mutation(&mutation);
            let proposal = Proposal { id, digest, stamp, mutation, forget_before: Stamp(0) };
            return step(state, home, vec![Event::Mutate { handle, proposal }]);
        }
    };
    let (transaction, on_failure) = (Transaction { then: then.to_vec(), ..Transaction::default() }, Default::default());
    let (parts, digest) = (transaction.split(count()), RequestDigest::of_transaction(&transaction, on_failure));
    let (logs_outcome, forget_before) = (false, Stamp(0));
    let proposal = Box::new(TransactionProposal {
        id,
        digest,
        stamp,
        parts,
        ranges: Vec::new(),
        on_failure,
        logs_outcome,
        forget_before,
    });
    step(state, home, vec![Event::Transact { handle, proposal }]);
}

fn deliver(state: &mut WorldState, message: &PartitionMessage) {
    step(state, message.to, vec![Event::FromPartition { message: message.message.clone() }]);
}

/// Everything written is on disk now.
pub(super) fn sync(state: &mut WorldState, partition: PartitionId) {
    let node = node_mut(state, partition);
    let everything = node.pending.len();
    match node.sync(everything) {
        Ok(Some(through)) => step(state, partition, vec![Event::Persisted { through }]),
        Ok(None) => {}
        Err(error) => violate(state, RECOVERS, error.to_string()),
    }
}

fn crash(state: &mut WorldState, partition: PartitionId, kept: usize) {
    state.budget.crashes -= 1;
    let node = node_mut(state, partition);
    let in_doubt = node.replica.as_ref().is_some_and(|replica| !replica.in_doubt().is_empty());
    let crashed = node.crash(kept);
    node.rehash();
    // Messages on their way to the process are lost.
    state.messages.retain(|(_, message)| message.to != partition);
    let history = Arc::make_mut(&mut state.history);
    history.interrupted |= in_doubt;
    history.reads.retain(|(_, of, _)| *of != partition);
    if let Err(error) = crashed {
        violate(state, RECOVERS, error.to_string());
    }
}

/// P20 (node registration), P11 (one content per term and seq): the process counts its start and registers. The
/// viewleaders give it a new term.
fn restart(state: &mut WorldState, partition: PartitionId) {
    let node = node_mut(state, partition);
    node.incarnation = Incarnation(node.incarnation.0 + 1);
    let seen = node.view.as_ref().map(|view| view.epoch).unwrap_or_default();
    let nonce = BootNonce(node.id.0 + 100 * node.incarnation.0);
    let promised = node.durable.meta().promised;
    let (id, registration) = (node.id, registration(Some(node.id), node.incarnation, nonce, seen, promised));
    let mut cluster = state.viewleaders.state.clone();
    let accepted_at = match cluster.apply(&Command::Register(registration)) {
        Ok(Done::Registered { accepted_at, .. }) => accepted_at,
        outcome => return violate(state, RECOVERS, format!("the viewleaders refuse {id}: {outcome:?}")),
    };
    let placements = vec![(partition, vec![id])];
    let change = Change { placements, ..Change::new(cluster.epoch(), Cause::Failover) };
    let outcome = cluster.apply(&Command::Change(change));
    assert!(matches!(outcome, Ok(Done::Changed(_))), "the viewleaders refused what was possible: {outcome:?}");
    state.viewleaders = Arc::new(Viewleaders::new(cluster));
    if let Err(error) = node_mut(state, partition).start(accepted_at) {
        return violate(state, RECOVERS, error.to_string());
    }
    learn(state, partition);
}

/// The node gets the newest view.
pub(super) fn learn(state: &mut WorldState, partition: PartitionId) {
    let view = state.viewleaders.state.view().expect("the cluster is bootstrapped").clone();
    let configuration = view.configuration(partition).expect("every world begins with a partition map").clone();
    node_mut(state, partition).view = Some(view.clone());
    step(state, partition, vec![Event::View { epoch: view.epoch, configuration }]);
}

fn violate(state: &mut WorldState, property: &'static str, what: String) {
    Arc::make_mut(&mut state.history).violate(property, what);
}

/// Passes events to a replica, flushes it, and carries out its effects.
fn step(state: &mut WorldState, partition: PartitionId, events: Vec<Event>) {
    for event in events.into_iter().chain([Event::Flush]) {
        let Some(replica) = &mut node_mut(state, partition).replica else { return };
        let mut effects = Vec::new();
        let stepped = catch_unwind(AssertUnwindSafe(|| replica.step(event, &EmptyState::default(), &mut effects)));
        if let Err(panic) = stepped {
            let text = panic.downcast_ref::<String>().cloned();
            violate(state, ASSERTED, format!("{partition}: {}", text.unwrap_or_else(|| "an assertion".into())));
            node_mut(state, partition).rehash();
            return;
        }
        effects.into_iter().for_each(|effect| carry_out(state, partition, effect));
    }
    node_mut(state, partition).rehash();
    // Without crashes, a slow fsync makes no difference to a slow answer. So sync at once.
    if state.budget.crashes == 0 && !state.nodes[place(partition)].pending.is_empty() {
        return sync(state, partition);
    }
    stepped(state, partition);
}

fn stepped(state: &mut WorldState, partition: PartitionId) {
    if let Some(replica) = &state.nodes[place(partition)].replica {
        Arc::make_mut(&mut state.history).stepped(partition, replica);
    }
}

fn carry_out(state: &mut WorldState, partition: PartitionId, effect: Effect) {
    match effect {
        Effect::Persist { index, record } => node_mut(state, partition).pending.push((index, record)),
        // If the receiver is down, the message is lost and will be repeated.
        Effect::SendToPartition { partition: to, message } if state.nodes[place(to)].replica.is_some() => {
            let message = PartitionMessage { to, message };
            let hash = hash_of(&message);
            let place = state.messages.partition_point(|(other, _)| *other < hash);
            if state.messages.get(place).is_none_or(|(other, _)| *other != hash) {
                state.messages.insert(place, (hash, Arc::new(message)));
            }
        }
        Effect::Reply { handle, answer } => {
            // An answer is about something committed, so update the history first.
            stepped(state, partition);
            if handle.0 >= FIRST_READ {
                return Arc::make_mut(&mut state.history).answered(handle, &answer, state.requests);
            }
            let number = (handle.0 % FIRST_RETRY) as u8;
            if state.requests[usize::from(number)] == Request::ReadBoth {
                return Arc::make_mut(&mut state.history).read_both(number, &answer, state.requests);
            }
            if matches!(answer, Answer::Transacted { .. } | Answer::Written { .. }) {
                check_durable(state, partition, number);
            }
            Arc::make_mut(&mut state.history).wrote(number, &answer);
        }
        // The other effects have no consequences here.
        _ => {}
    }
}

/// P2 (durable before answered): an acknowledged request is on disk.
fn check_durable(state: &mut WorldState, partition: PartitionId, number: u8) {
    let node = &state.nodes[place(partition)];
    let decides = |request: types::Remembered| request.id.counter == u64::from(number);
    let holds = |entry: &types::Entry| Batch::decode(&entry.payload).is_ok_and(|b| b.request.is_some_and(decides));
    if !node.durable.log().iter().any(holds) {
        violate(state, DURABLE, format!("request {number} is acknowledged, but not on the disk of {partition}"));
    }
}
