//! What can happen next, and its consequences.

use super::NOTHING;
use super::history::{FIRST_READ, check_answer};
use super::state::{Envelope, PARTITION, WorldState};
use crate::node::{EmptyState, Node};
use crate::viewleaders::{Viewleaders, registration};
use crate::violation::{ASSERTED, DURABLE, PROMISE, RECOVERS};
use bytes::Bytes;
use replcore::{
    Answer, Body, CountAnswer, Effect, Event, Message, Proposal, RequestHandle, RoleSummary, Verdict, VouchingNode,
    check_message,
};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use types::{
    BootId, BootNonce, Condition, Configuration, Incarnation, Mutation, MutationKind, NodeId, ProtocolLevel, RequestId,
    Seq, Stamp, Term,
};
use viewcore::{Cause, Change, Command, Done, Step};

/// One thing that can happen.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    Deliver(Arc<Envelope>),
    /// A message arrives, and may arrive again later.
    Duplicate(Arc<Envelope>),
    /// Everything written is on disk now.
    Sync(NodeId),
    /// A process dies. So many of its records that were not synced survive.
    Crash(NodeId, usize),
    /// A process starts and registers.
    Restart(NodeId),
    /// A node gets the newest view.
    Learn(NodeId),
    /// A client's write arrives.
    Write(NodeId),
    /// An earlier write arrives again.
    Retry(NodeId, u8),
    /// A client's read arrives.
    Read(NodeId),
    /// A client's read arrives at a follower, which forwards it to this primary and vouches for this term.
    Forward(NodeId, Term),
    /// The oldest forwarded read arrives.
    ReadForwarded,
    /// The viewleaders make this replica the primary.
    Lead(NodeId),
    /// The viewleaders make node 4 a learner.
    Fill,
    /// The viewleaders replace node 3 with node 4.
    Members,
    /// The viewleaders accept or refuse an activation.
    Activate(NodeId, Incarnation, Term),
    /// A primary learns whether its activation was accepted.
    Hear(NodeId, Incarnation, Term, bool),
}

const KEY: Bytes = Bytes::from_static(b"k");
const JOINS: NodeId = NodeId(4);
const LEAVES: NodeId = NodeId(3);

/// Everything that can happen now.
pub(crate) fn possible(state: &WorldState, actions: &mut Vec<Action>) {
    let budget = state.budget;
    let epoch = state.viewleaders.epoch();
    let lacks_view = |node: &Node| node.view.as_ref().is_none_or(|view| view.epoch < epoch);
    let is_prompt =
        |node: &Node| budget.instant_views || budget.prompt_views && ![NodeId(1), LEAVES].contains(&node.id);
    if let Some(node) = state.nodes.iter().find(|node| is_prompt(node) && lacks_view(node)) {
        return actions.push(Action::Learn(node.id));
    }
    let (mut previous, mut stream) = (None, None);
    for (hash, envelope) in &state.network {
        // Copies of a message are one choice. In an ordered stream, only the oldest message can arrive.
        let first = stream.replace(envelope.link()) != Some(envelope.link());
        if previous.replace(*hash) != Some(*hash) && (first || !budget.ordered) && !awaits_view(state, envelope) {
            actions.push(Action::Deliver(envelope.clone()));
            if budget.duplicates > 0 {
                actions.push(Action::Duplicate(envelope.clone()));
            }
        }
    }
    for node in &state.nodes {
        let id = node.id;
        let Some(replica) = &node.replica else {
            actions.push(Action::Restart(id));
            continue;
        };
        if !node.pending.is_empty() {
            actions.push(Action::Sync(id));
        }
        if lacks_view(node) {
            actions.push(Action::Learn(id));
        }
        if budget.crashes > 0 {
            actions.extend((0..=node.pending.len()).map(|kept| Action::Crash(id, kept)));
        }
        if budget.reads > 0 && budget.vouching {
            // A follower forwards according to its own view. A client with a newer view accepts its receipt, too.
            let own = node.view.as_ref().and_then(|view| view.configuration(PARTITION));
            for configuration in own.into_iter().chain([state.configuration()]) {
                let vouched = configuration
                    .primary()
                    .zip(VouchingNode { node: id, has_damaged_replica: false }.vouched_term(configuration));
                actions.extend(vouched.map(|(primary, term)| Action::Forward(primary, term)));
            }
        }
        if matches!(replica.role(), RoleSummary::Serving(_)) {
            if budget.writes > 0 {
                actions.push(Action::Write(id));
            }
            if budget.retries > 0 {
                let begun = state.history.begun;
                actions.extend((0..begun).map(|write| Action::Retry(id, write)));
            }
            if budget.reads > 0 && !budget.vouching {
                actions.push(Action::Read(id));
            }
        }
    }
    if !state.forwarded.is_empty() {
        actions.push(Action::ReadForwarded);
    }
    let configuration = state.configuration();
    // Three failovers are only explored after the writes.
    if budget.takeovers > 0 && (budget.takeovers < 3 || budget.writes == 0) {
        actions.extend(configuration.replicas.iter().skip(1).map(|next| Action::Lead(*next)));
    }
    if budget.member_change {
        let filled = |id: &NodeId| state.node(*id).replica.as_ref().and_then(replcore::Replica::caught_up_learner);
        match configuration.learner {
            None if configuration.is_activated() => actions.push(Action::Fill),
            // P21 (replacing a member): only after the primary has reported that the learner has everything.
            Some(learner) if configuration.primary().as_ref().and_then(filled) == Some(learner) => {
                actions.push(Action::Members);
            }
            _ => {}
        }
    }
    actions.extend(state.reports.iter().map(|(id, start, term)| Action::Activate(*id, *start, *term)));
    actions.extend(state.answers.iter().map(|(id, start, term, yes)| Action::Hear(*id, *start, *term, *yes)));
}

/// P6 (addressed messages): whether the message must wait for a view. Only vouching depends on that, so other worlds try
/// the early arrival, too.
fn awaits_view(state: &WorldState, envelope: &Envelope) -> bool {
    let Some(view) = state.node(envelope.to).view.as_ref().filter(|_| state.budget.vouching) else { return false };
    let configuration = view.configuration(PARTITION).map(AsRef::as_ref);
    check_message(envelope.from, &envelope.message, view.epoch, configuration) == Verdict::TooEarly
}

/// Carries out an action.
pub(crate) fn take(state: &mut WorldState, action: Action) {
    match action {
        Action::Deliver(envelope) => {
            state.unpost(&envelope);
            deliver(state, &envelope);
        }
        Action::Duplicate(envelope) => {
            state.budget.duplicates -= 1;
            deliver(state, &envelope);
        }
        Action::Sync(id) => sync(state, id),
        Action::Crash(id, kept) => {
            state.budget.crashes -= 1;
            if let Err(error) = state.node_mut(id).crash(kept) {
                violate(state, RECOVERS, error.to_string());
            }
            state.network.retain(|(_, envelope)| envelope.to != id);
            state.reports.retain(|(of, ..)| *of != id);
            state.answers.retain(|(of, ..)| *of != id);
            state.changed(id);
        }
        Action::Restart(id) => restart(state, id),
        Action::Learn(id) => learn(state, id),
        Action::Write(id) => {
            state.budget.writes -= 1;
            let history = Arc::make_mut(&mut state.history);
            let write = history.begun;
            history.begun += 1;
            step(state, id, [Event::Mutate { handle: RequestHandle(write.into()), proposal: proposal(write) }]);
        }
        Action::Retry(id, write) => {
            state.budget.retries -= 1;
            let handle = RequestHandle(100 * (1 + u64::from(state.budget.retries)) + u64::from(write));
            step(state, id, [Event::Mutate { handle, proposal: proposal(write) }]);
        }
        Action::Read(id) => {
            let handle = begin_read(state);
            step(state, id, [Event::Read { handle, key: KEY }]);
        }
        Action::Forward(primary, term) => {
            let handle = begin_read(state);
            state.forwarded.push((primary, handle, term));
        }
        Action::ReadForwarded => {
            let (id, handle, term) = state.forwarded.remove(0);
            step(state, id, [Event::VouchedRead { handle, key: KEY, term }]);
        }
        Action::Lead(next) => {
            state.budget.takeovers -= 1;
            let mut order = state.configuration().replicas.clone();
            order.retain(|node| *node != next);
            order.insert(0, next);
            change(state, |change| change.placements = vec![(PARTITION, order)]);
        }
        Action::Fill => {
            let fill = Step::Fill { joins: JOINS, leaves: Some(LEAVES) };
            change(state, |change| change.steps = vec![(PARTITION, fill)]);
        }
        Action::Members => {
            state.budget.member_change = false;
            let mut members = state.configuration().replicas.clone();
            members.iter_mut().filter(|node| **node == LEAVES).for_each(|node| *node = JOINS);
            change(state, |change| change.steps = vec![(PARTITION, Step::Members(members))]);
        }
        Action::Activate(id, start, term) => {
            state.reports.retain(|report| *report != (id, start, term));
            let mut cluster = state.viewleaders.state.clone();
            let activated = cluster.apply(&Command::Activate(vec![(PARTITION, term)]));
            let accepted = activated == Ok(Done::Activated(vec![true]));
            state.viewleaders = Arc::new(Viewleaders::new(cluster));
            state.answers.push((id, start, term, accepted));
            state.answers.sort_unstable();
        }
        Action::Hear(id, start, term, accepted) => {
            state.answers.retain(|answer| *answer != (id, start, term, accepted));
            step(state, id, [Event::ActivationAnswered { term, accepted }]);
        }
    }
}

/// Lets everything happen in some order until nothing is left to do. Every world begins like this.
pub(crate) fn settle(state: &mut WorldState) {
    loop {
        let mut actions = Vec::new();
        let budget = state.budget;
        state.budget = NOTHING.into();
        possible(state, &mut actions);
        // Distribute views first: without one, a node can't answer.
        let learn = actions.iter().position(|action| matches!(action, Action::Learn(_)));
        if let Some(action) = (!actions.is_empty()).then(|| actions.swap_remove(learn.unwrap_or(0))) {
            take(state, action);
        } else {
            state.budget = budget;
            return;
        }
        state.budget = budget;
    }
}

fn begin_read(state: &mut WorldState) -> RequestHandle {
    let handle = RequestHandle(FIRST_READ + u64::from(state.budget.reads));
    state.budget.reads -= 1;
    let history = Arc::make_mut(&mut state.history);
    history.reads.push((handle, history.floor()));
    handle
}

fn sync(state: &mut WorldState, id: NodeId) {
    let node = state.node_mut(id);
    let everything = node.pending.len();
    match node.sync(everything) {
        Ok(Some(through)) => step(state, id, [Event::Persisted { through }]),
        Ok(None) => {}
        Err(error) => violate(state, RECOVERS, error.to_string()),
    }
}

fn deliver(state: &mut WorldState, envelope: &Envelope) {
    let (id, from, message) = (envelope.to, envelope.from, envelope.message.clone());
    let node = state.node_mut(id);
    let events = match message.body {
        // P17 (confirmed reads): one question for all partitions.
        Body::CountPromises { round } => {
            let body = Body::PromisesCounted { round, promises: node.promises };
            send(state, id, from, Message { body, ..message });
            vec![]
        }
        Body::PromisesCounted { round, promises } => {
            let CountAnswer { confirmed, unconfirmed } = node.rounds.on_counted(from, round, promises);
            unconfirmed.into_iter().for_each(|(_, message)| send(state, id, from, message));
            confirmed.into_iter().map(|(_, message)| Event::Message { from, message }).collect()
        }
        _ => {
            node.rounds.on_receive(from, PARTITION, &message);
            vec![Event::Message { from, message }]
        }
    };
    step(state, id, events);
}

fn proposal(write: u8) -> Proposal {
    let value = Bytes::copy_from_slice(&[b'a' + write]);
    let mutation = Mutation { key: KEY, kind: MutationKind::Put(value), condition: Condition::None, fence: None };
    Proposal {
        id: RequestId { client: 1, counter: write.into() },
        digest: replcore::RequestDigest::of_mutation(&mutation),
        stamp: Stamp(1),
        mutation,
        forget_before: Stamp(0),
    }
}

fn change(state: &mut WorldState, edit: impl FnOnce(&mut Change)) {
    let mut cluster = state.viewleaders.state.clone();
    let mut change = Change::new(cluster.epoch(), Cause::Failover);
    edit(&mut change);
    let outcome = cluster.apply(&Command::Change(change));
    assert!(matches!(outcome, Ok(Done::Changed(_))), "the viewleaders refused what was possible: {outcome:?}");
    state.viewleaders = Arc::new(Viewleaders::new(cluster));
}

/// P20 (node registration), P11 (one content per term and seq): the process counts its start and registers.
fn restart(state: &mut WorldState, id: NodeId) {
    let node = state.node_mut(id);
    node.incarnation = Incarnation(node.incarnation.0 + 1);
    let seen = node.view.as_ref().map(|view| view.epoch).unwrap_or_default();
    let nonce = BootNonce(id.0 + 100 * node.incarnation.0);
    let registration = registration(Some(id), node.incarnation, nonce, seen, node.durable.meta().promised);
    let mut cluster = state.viewleaders.state.clone();
    let outcome = cluster.apply(&Command::Register(registration));
    let Ok(Done::Registered { accepted_at, .. }) = outcome else {
        return violate(state, RECOVERS, format!("the viewleaders refuse {id}: {outcome:?}"));
    };
    state.viewleaders = Arc::new(Viewleaders::new(cluster));
    if let Err(error) = state.node_mut(id).start(accepted_at) {
        return violate(state, RECOVERS, error.to_string());
    }
    learn(state, id);
}

/// The node gets the newest view, and connects to peers that have started again.
fn learn(state: &mut WorldState, id: NodeId) {
    let view = state.viewleaders.state.view().expect("the cluster is bootstrapped").clone();
    let node = state.node_mut(id);
    let known = node.view.replace(view.clone());
    let configuration = state.configuration().clone();
    let mut events = vec![Event::View { epoch: view.epoch, configuration }];
    // A peer that has started again needs a new connection.
    let restarted = view.nodes.values().filter(|now| {
        let before = known.as_ref().and_then(|known| known.nodes.get(&now.id));
        now.id != id && before.is_some_and(|before| before.incarnation != now.incarnation)
    });
    for peer in restarted {
        state.node_mut(id).rounds.on_stream_changed(peer.id);
        events.push(Event::PeerUp { peer: peer.id });
    }
    step(state, id, events);
}

fn violate(state: &mut WorldState, property: &'static str, what: String) {
    Arc::make_mut(&mut state.history).violate(property, what);
}

fn send(state: &mut WorldState, from: NodeId, to: NodeId, message: Message) {
    if let Some(incarnation) = state.node(from).known_incarnation(to) {
        state.post(Envelope { from, to, incarnation, message });
    }
}

/// Passes events to a replica, flushes it, and carries out its effects.
fn step(state: &mut WorldState, id: NodeId, events: impl IntoIterator<Item = Event>) {
    for event in events.into_iter().chain([Event::Flush]) {
        let records = EmptyState { forwarder: state.budget.forwarder };
        let node = state.node_mut(id);
        let Some(replica) = &mut node.replica else { return };
        if records.forwarder.is_some() {
            replica.set_boot(BootId::UNRECORDED, ProtocolLevel::V0_8);
        }
        let confirmed_before = replica.confirms_from();
        let mut effects = Vec::new();
        let step = catch_unwind(AssertUnwindSafe(|| replica.step(event, &records, &mut effects)));
        if let Err(panic) = step {
            let text = panic.downcast_ref::<String>().cloned();
            violate(state, ASSERTED, format!("{id}: {}", text.unwrap_or_else(|| "an assertion".into())));
            state.changed(id);
            return;
        }
        if replica.confirms_from() != confirmed_before {
            node.promises.0 += 1;
        }
        for effect in effects {
            carry_out(state, id, effect);
        }
    }
    let questions: Vec<_> = state.node_mut(id).rounds.begin().collect();
    questions.into_iter().for_each(|(peer, question)| send(state, id, peer, question));
    state.changed(id);
    // Without crashes, a slow fsync makes no difference to a slow answer. So sync at once.
    if state.budget.crashes == 0 && !state.node(id).pending.is_empty() {
        return sync(state, id);
    }
    state.prune(id);
    let WorldState { nodes, history, .. } = state;
    let node = &nodes[id.0 as usize - 1];
    let Some(replica) = &node.replica else { return };
    let meta = replica.meta();
    let news = meta.committed.0 as usize > history.committed.len();
    let differs = |seq: u64| replica.entry(Seq(seq)) != history.committed.get(seq as usize - 1);
    if news || (1..=meta.committed.0).any(differs) {
        Arc::make_mut(history).committed_through(id, replica, meta.committed);
    }
    if meta.promised < node.promised_to_others {
        let what = format!("{id} promises only {}, but has told others {}", meta.promised, node.promised_to_others);
        Arc::make_mut(history).violate(PROMISE, what);
    }
}

fn carry_out(state: &mut WorldState, id: NodeId, effect: Effect) {
    match effect {
        Effect::Persist { index, record } => state.node_mut(id).pending.push((index, record)),
        Effect::Send { to, message } => {
            let node = state.node_mut(id);
            let Some(message) = node.rounds.on_send(to, PARTITION, message, node.promises) else { return };
            let promised = node.durable.meta().promised;
            if let Err(what) = check_answer(&message.body, message.term, promised) {
                violate(state, PROMISE, format!("{id} {what}"));
            }
            match message.body {
                // These only ask the receiver to fetch the newest view, which it gets sooner or later anyway.
                Body::StaleTerm { .. } | Body::NotMember => return,
                Body::Sealed { .. } | Body::Appended { .. } => {
                    let node = state.node_mut(id);
                    node.promised_to_others = node.promised_to_others.max(message.term);
                }
                _ => {}
            }
            send(state, id, to, message);
        }
        Effect::Reply { handle, answer } => {
            if let Answer::Written { outcome, .. } = &answer {
                check_durable(state, id, outcome.version);
            }
            let later = state.history.served.len() > 1;
            Arc::make_mut(&mut state.history).answered(handle, &answer, later);
        }
        Effect::PassOn { ticket, seq, answer } => {
            check_durable(state, id, seq);
            let later = state.history.served.len() > 1;
            let WorldState { nodes, history, .. } = state;
            let history = Arc::make_mut(history);
            if let Some(replica) = &nodes[id.0 as usize - 1].replica {
                if replica.entry(seq).is_none() {
                    history.violate(DURABLE, format!("{id} passes on an answer for {seq}, which it lacks"));
                }
                history.is_early |= seq.0 as usize > history.committed.len();
                history.committed_through(id, replica, seq);
            }
            history.answered(RequestHandle(ticket.0), &answer, later);
        }
        Effect::Serving { term: Some(term) } => {
            let WorldState { nodes, history, .. } = state;
            if let Some(replica) = &nodes[id.0 as usize - 1].replica {
                Arc::make_mut(history).serves(id, term, replica);
            }
        }
        Effect::ReportActivated { term } => {
            let report = (id, state.node(id).incarnation, term);
            if !state.reports.contains(&report) {
                state.reports.push(report);
                state.reports.sort_unstable();
            }
        }
        // These have no consequences here: the engine is never written, views arrive without being requested, and there
        // are no scans, no keys with a TTL, and no other partition.
        Effect::Serving { term: None }
        | Effect::DeleteData { .. }
        | Effect::ReportStuck { .. }
        | Effect::ReportDamaged
        | Effect::WantView
        | Effect::WantEndedGrants
        | Effect::CheckGrants { .. }
        | Effect::ReportKeysGone { .. }
        | Effect::ReadState { .. }
        | Effect::HurryRead { .. }
        | Effect::WantTurn { .. }
        | Effect::Install { .. }
        | Effect::ScanState { .. }
        | Effect::SendToPartition { .. }
        | Effect::StartKeyTimer { .. }
        | Effect::StopKeyTimers { .. } => {}
    }
}

/// P9 (commit by majority): an acknowledged write must be on the disks of a majority.
fn check_durable(state: &mut WorldState, id: NodeId, version: Seq) {
    let node = state.node(id);
    let (Some(replica), Some(view)) = (&node.replica, &node.view) else { return };
    let (Some(entry), Some(configuration)) = (replica.entry(version), view.configuration(PARTITION)) else { return };
    // A follower may pass an answer on before it has the term's view. Its members then say nothing.
    if configuration.term < entry.id.term {
        return;
    }
    let members = &configuration.replicas;
    let has = |member: &&NodeId| state.node(**member).durable.log().iter().any(|there| there == entry);
    let holders = members.iter().filter(has).count();
    if holders < Configuration::majority_of(members) {
        let what = format!("{id} acknowledges {:?}, but only {holders} of {members:?} have it", entry.id);
        violate(state, DURABLE, what);
    }
}
