//! Passes events to the replicas and carries out the effects that they return.

use super::{Name, Node};
use crate::context::Context;
use crate::crash_trap::{Moment, Output};
use crate::disk::{Disk, PartitionData};
use crate::event_queue::{GRANT, MS};
use crate::events::{
    Envelope, Fault, NodeInput, ProcessEvent, Request, RequestBody, StateJob, ToViewleaders, ViewleaderEvent,
    WorldEvent,
};
use crate::invariants::Site;
use crate::network::Endpoint;
use crate::world::QUIET_START;
use bytes::Bytes;
use replcore::{
    Answer, Apply, Body, Early, Effect, Event, Forwarder, Message, RequestHandle, State, StateDamaged,
    TransactionMessage,
};
use std::collections::BTreeMap;
use types::{
    Epoch, Expiry, Generation, LeaseId, Lifetime, NodeId, PartitionId, Record, RecordKey, RecordKind, Seq, Term, Time,
    View,
};

/// Far fewer than in production, like the records of a partition.
const RUN_RECORDS_MAX: usize = 3;

pub(super) struct PartitionState<'a> {
    pub(super) kept: Option<&'a PartitionData>,
    pub(super) damaged: bool,
    pub(super) partition: PartitionId,
    pub(super) timers: &'a BTreeMap<(PartitionId, Bytes), Expiry>,
    pub(super) time: Time,
    pub(super) requests: &'a BTreeMap<RequestHandle, Request>,
    /// The node's view, if all other nodes are distant.
    pub(super) distant: Option<&'a View>,
}

impl State for PartitionState<'_> {
    fn get(&self, _: Generation, key: &RecordKey) -> Result<Option<Record>, StateDamaged> {
        if self.damaged {
            return Err(StateDamaged);
        }
        Ok(self.kept.and_then(|kept| kept.records.get(key)).cloned())
    }

    fn forwarder(&self, request: RequestHandle) -> Option<Forwarder> {
        self.requests.get(&request)?.forwarder
    }

    fn distant_primary(&self, partition: PartitionId) -> Option<NodeId> {
        self.distant?.configuration(partition)?.primary()
    }

    fn time(&self) -> Time {
        self.time
    }

    fn may_have_expired(&self, key: &Bytes) -> bool {
        let timer = self.timers.get(&(self.partition, key.clone()));
        matches!(timer, Some(Expiry { lifetime: Lifetime::Until(end_ms), .. }) if *end_ms <= self.time.latest_ms)
    }

    fn may_have_timer(&self, key: &Bytes) -> bool {
        self.timers.contains_key(&(self.partition, key.clone()))
    }

    fn keys_of_lease(&self, lease: LeaseId) -> Box<dyn Iterator<Item = Bytes> + '_> {
        let own = self
            .timers
            .iter()
            .filter(move |((of, _), it)| *of == self.partition && it.lifetime == Lifetime::Lease(lease));
        Box::new(own.map(|((_, key), _)| key.clone()))
    }

    fn list(&self, _: Generation, kind: RecordKind) -> Result<Vec<(Bytes, Record)>, StateDamaged> {
        if self.damaged {
            return Err(StateDamaged);
        }
        let records = self.kept.into_iter().flat_map(|kept| &kept.records).filter(|(key, _)| key.kind == kind);
        Ok(records.map(|(key, record)| (key.name.clone(), record.clone())).collect())
    }
}

impl Node {
    pub(super) fn step(&mut self, ctx: &mut Context, partition: PartitionId, event: Event) {
        if !self.is_accepted() {
            return;
        }
        let time = self.time(ctx);
        let Some(process) = &mut self.process else { return };
        let Some(replica) = process.replicas.get_mut(partition.0 as usize) else { return };
        let disk = &ctx.disks[self.machine];
        let damaged = disk.is_damaged(partition);
        let kept = disk.live(partition, replica.meta().generation);
        let (requests, distant) = (&process.requests, disk.view.as_deref().filter(|_| ctx.plan.has_distances));
        let state = PartitionState { kept, damaged, partition, timers: &process.timers, time, requests, distant };
        let mut effects = Vec::new();
        let confirmed_before = replica.confirms_from();
        replica.step(event, &state, &mut effects);
        if replica.confirms_from() != confirmed_before {
            process.promises.0 += 1;
        }
        let shown = self.shown(partition, &effects, time);
        let gone = |effect: &Effect| if let Effect::ReportKeysGone { lease } = effect { Some(*lease) } else { None };
        let cleared: Vec<LeaseId> = effects.iter().filter_map(gone).collect();
        for effect in effects {
            if self.process.is_none() {
                return;
            }
            self.carry_out(ctx, partition, effect);
        }
        let Some(process) = &self.process else { return };
        let site = site(self.machine, process.start, partition, &ctx.disks, &ctx.machine_of, &ctx.lost);
        ctx.invariants.stepped(ctx.now, site, &process.replicas[partition.0 as usize]);
        shown.into_iter().for_each(|(key, version, time)| ctx.invariants.shown(site, key, version, time));
        cleared.into_iter().for_each(|lease| ctx.invariants.keys_gone(site, lease));
    }

    /// The versions of keys that these effects show to readers, each with a time at which it must not have expired. For lists and
    /// snapshots, that is when they began.
    fn shown(&self, partition: PartitionId, effects: &[Effect], now: types::Time) -> Vec<(Bytes, Seq, types::Time)> {
        let mut shown = Vec::new();
        for effect in effects {
            let Some(process) = &self.process else { continue };
            let (handle, answer) = match effect {
                Effect::Reply { handle, answer } => (handle, answer),
                Effect::Send { message: Message { body: Body::Early { content, .. }, .. }, .. } => {
                    let Early::Answer(ticket, answer) = &**content else { continue };
                    let has_ticket = |it: &Request| it.forwarder.is_some_and(|it| it.ticket == *ticket);
                    let mut requests = process.requests.iter().filter(|(_, it)| it.partition == partition);
                    let Some((handle, _)) = requests.find(|(_, it)| has_ticket(it)) else { continue };
                    (handle, answer)
                }
                _ => continue,
            };
            match (process.requests.get(handle).map(|request| &request.body), answer) {
                (Some(RequestBody::Get(key)), Answer::Found(record)) => {
                    shown.push((key.clone(), record.seq, now));
                }
                (Some(RequestBody::Range(query, _)), Answer::Page(page)) if !query.is_draft => {
                    let opened = query.snapshot.and_then(|id| process.opened_at_ms.get(&(partition, id)));
                    let began = opened.or_else(|| process.listed_at_ms.get(handle));
                    let time = began.map_or(now, |ms| types::Time::exactly(now.earliest_ms.min(*ms)));
                    shown.extend(page.items.iter().map(|item| (item.name.clone(), item.seq, time)));
                }
                _ => {}
            }
        }
        shown
    }

    pub(super) fn apply(&mut self, ctx: &mut Context, partition: PartitionId) {
        let Some(process) = &mut self.process else { return };
        let Some(replica) = process.replicas.get_mut(partition.0 as usize) else { return };
        // P61 (large partitions): the process may die between two runs.
        let runs = replica.take_apply_in_runs(RUN_RECORDS_MAX);
        let site = site(self.machine, process.start, partition, &ctx.disks, &ctx.machine_of, &ctx.lost);
        runs.iter().for_each(|apply| ctx.invariants.applying(site, replica, apply));
        runs.into_iter().for_each(|apply| self.order(ctx, StateJob::Apply { partition, apply }));
    }

    /// The engine does its work in order.
    fn order(&mut self, ctx: &mut Context, job: StateJob) {
        let Some(process) = &mut self.process else { return };
        let delay = ctx.random.between(10, ctx.plan.apply_max);
        process.state_busy_until = process.state_busy_until.max(ctx.now) + delay;
        ctx.process(process.state_busy_until - ctx.now, self.machine, process.start, ProcessEvent::State(job));
    }

    pub(super) fn job_done(&mut self, ctx: &mut Context, job: StateJob) {
        let disk = &mut ctx.disks[self.machine];
        match job {
            StateJob::Apply { partition, apply } => {
                let (generation, through) = (apply.generation, apply.through);
                disk.apply(partition, apply);
                self.take(ctx, NodeInput::Applied { partition, generation, through });
            }
            StateJob::Install { partition, number, last, apply } => {
                let generation = apply.generation;
                disk.apply(partition, apply);
                if last {
                    disk.save(usize::MAX);
                }
                self.take(ctx, NodeInput::Installed { partition, generation, number });
            }
            StateJob::Read { partition, to, snapshot, generation, after, bytes_max } => {
                let records = disk.page(partition, generation, after.as_ref(), bytes_max);
                let applied = disk.live(partition, generation).map_or(Seq(0), |kept| kept.applied.seq);
                self.page_read(ctx, &records);
                self.arrive_late(ctx, NodeInput::StateRead { partition, to, snapshot, applied, records });
            }
            StateJob::Scan { partition, handle, generation, query } => {
                let (applied, records, ended) = disk.scan(partition, generation, &query);
                self.arrive_late(ctx, NodeInput::Scanned { partition, handle, applied, records, ended });
            }
            StateJob::Delete { partition, generation } => disk.delete(partition, generation),
        }
    }

    /// Reads run on other threads, so their results may arrive after a later change.
    fn arrive_late(&self, ctx: &mut Context, input: NodeInput) {
        let delay = ctx.random.between(1, ctx.plan.apply_max);
        if let Some(start) = self.start_number() {
            ctx.process(delay, self.machine, start, ProcessEvent::Input(input));
        }
    }

    /// Carries out an effect, unless the crash trap kills the process.
    fn carry_out(&mut self, ctx: &mut Context, partition: PartitionId, effect: Effect) {
        let output = Output::of(&effect).filter(|_| ctx.now > QUIET_START && !ctx.healed);
        let (Some(output), Some(replica)) = (output, self.replica(partition)) else {
            return self.do_carry_out(ctx, partition, effect);
        };
        match ctx.trap.triggers(output, replica.role().into()) {
            None => self.do_carry_out(ctx, partition, effect),
            Some(Moment::Before) => self.die(ctx),
            Some(Moment::After) => {
                self.do_carry_out(ctx, partition, effect);
                if let Output::Writes(_) = output {
                    let disk = &mut ctx.disks[self.machine];
                    let end = disk.end();
                    disk.sync(end);
                }
                self.die(ctx);
            }
        }
    }

    /// The process dies in the middle of an event, and is restarted later.
    fn die(&mut self, ctx: &mut Context) {
        let (machine, start) = (self.machine, self.start_number());
        self.crash(ctx);
        if let (Some(node), Some(start)) = (ctx.disks[machine].id, start) {
            let delay = ctx.between(MS, 40 * MS);
            ctx.after(delay, WorldEvent::Viewleaders(ViewleaderEvent::SessionEnded { node, start }));
        }
        let delay = ctx.between(MS, 600 * MS);
        ctx.after(delay, WorldEvent::Fault(Fault::Restart(machine)));
    }

    fn do_carry_out(&mut self, ctx: &mut Context, partition: PartitionId, effect: Effect) {
        let Some(process) = &mut self.process else { return };
        let (machine, start, now) = (self.machine, process.start, ctx.now);
        let name = Name(machine, ctx.disks[machine].id);
        let site = site(machine, start, partition, &ctx.disks, &ctx.machine_of, &ctx.lost);
        let here = Endpoint::Node(machine);
        match effect {
            Effect::Persist { index, record } => {
                ctx.invariants.writing(site, &record);
                ctx.trace.note(now, &[5, machine as u64, index.0], || format!("{name}: {partition} writes {record:?}"));
                ctx.disks[machine].append(partition, index, record);
            }
            Effect::Send { to, message } => {
                let message = process.rounds.on_send(to, partition, message, process.promises);
                let Some(message) = message else { return };
                ctx.invariants.sending(site, &message);
                self.post(ctx, to, partition, message);
            }
            Effect::PassOn { ticket, seq, answer } => {
                ctx.invariants.passing_on(now, site, seq);
                ctx.trace
                    .note(now, &[17, machine as u64, seq.0], || format!("{name}: {partition} passes on {answer:?}"));
                if let Some(request) = process.tickets.remove(&ticket) {
                    ctx.counts.early_answers += 1;
                    self.answer(ctx, &request, answer);
                }
            }
            Effect::SendToPartition { partition: to, message } => {
                if let replcore::TransactionBody::Yes { prepared, .. } = message.body
                    && !process.serving.contains_key(&partition)
                {
                    ctx.counts.early_votes += 1;
                    ctx.invariants.passing_on(now, site, prepared);
                }
                let view = ctx.disks[machine].view.as_ref();
                let primary = view.and_then(|view| view.primary(to)).map(|primary| (primary.id, primary.incarnation));
                let numbers = [14, machine as u64, u64::from(to.0), message.attempt.term.0, message.attempt.counter];
                ctx.trace.note(now, &numbers, || {
                    let TransactionMessage { attempt, body, .. } = &message;
                    let whom = primary.map_or("nobody".into(), |(node, _)| node.to_string());
                    format!("{name}: {partition} to {to} at {whom}: {attempt} {body:?}")
                });
                let Some((primary, incarnation)) = primary else { return };
                let what = |at| WorldEvent::Partition { to: at, incarnation, partition: to, message };
                match ctx.machine_of.get(&primary).copied() {
                    // Within a node, messages pass between threads.
                    Some(at) if at == machine => {
                        let delay = ctx.between(1, 100);
                        ctx.after(delay, what(at));
                    }
                    Some(at) => ctx.send(here, Endpoint::Node(at), what(at)),
                    None => {}
                }
            }
            Effect::Reply { handle, answer } => {
                ctx.counts.transactions += u64::from(matches!(answer, Answer::Transacted { .. }));
                if let Answer::Written { outcome, durable_on, .. } = &answer {
                    let replica = &process.replicas[partition.0 as usize];
                    ctx.invariants.acknowledging(site, replica, outcome.version, *durable_on);
                }
                let Some(request) = process.requests.remove(&handle) else {
                    return ctx.invariants.violated("answers", format!("{name} answers {handle:?} twice: {answer:?}"));
                };
                ctx.trace.note(now, &[6, machine as u64, handle.0], || {
                    format!("{name}: {partition} answers client {} {answer:?}", request.client)
                });
                self.answer(ctx, &request, answer);
            }
            Effect::Serving { term } => {
                ctx.trace.note(now, &[7, machine as u64, term.map_or(0, |t| t.0)], || {
                    format!("{name}: {partition} serves {term:?}")
                });
                match term {
                    Some(term) => {
                        ctx.counts.terms_served += 1;
                        ctx.invariants.serving(site, ctx.disks[machine].id.unwrap_or_default(), term);
                        process.serving.insert(partition, term);
                    }
                    None => {
                        process.serving.remove(&partition);
                        process.timers.retain(|(of, _), _| *of != partition);
                    }
                }
            }
            Effect::ScanState { handle, generation, query } => {
                self.order(ctx, StateJob::Scan { partition, handle, generation, query });
            }
            Effect::StartKeyTimer { key, expiry } => self.key_expires(ctx, partition, key, expiry),
            Effect::StopKeyTimers { keys } => self.expiry_over(ctx, partition, keys),
            Effect::DeleteData { generation } => self.order(ctx, StateJob::Delete { partition, generation }),
            Effect::ReadState { to, snapshot, generation, after, bytes_max, is_urgent } => {
                ctx.counts.snapshots += u64::from(after.is_none());
                let job = StateJob::Read { partition, to, snapshot, generation, after, bytes_max };
                process.pages.push((partition, to), snapshot, is_urgent, job);
                self.read_next_page(ctx);
            }
            Effect::WantTurn { to, wish } => self.want_turn(ctx, to, partition, wish),
            Effect::HurryRead { to } => {
                process.pages.hurry((partition, to));
                self.read_next_page(ctx);
            }
            Effect::Install { generation, number, records, deleted, start } => {
                let written = records.into_iter().map(|(key, record)| (key, Some(record.value), record.seq));
                let changes = deleted.into_iter().map(|key| (key, None, Seq(0))).chain(written).collect();
                let apply = Apply { generation, through: start.unwrap_or_default(), changes };
                let last = start.is_some();
                self.order(ctx, StateJob::Install { partition, number, last, apply });
            }
            Effect::ReportActivated { term } => {
                let what = ToViewleaders::Activated { node: machine, start, partition, term };
                ctx.send(here, Endpoint::Viewleaders, WorldEvent::ToViewleaders(what));
            }
            Effect::ReportStuck { term, unreachable, holder, waited_ticks } => {
                let node = ctx.disks[machine].id.unwrap_or_default();
                ctx.trace.note(now, &[8, machine as u64, term.0], || {
                    format!("{name}: {partition} is stuck at {term}, {unreachable:?} do not answer")
                });
                let waited_ms = (waited_ticks != 0).then_some(u64::from(waited_ticks) * ctx.plan.tick_every / 1_000);
                let what = ToViewleaders::Stuck { node, partition, term, unreachable, holder, waited_ms };
                ctx.send(here, Endpoint::Viewleaders, WorldEvent::ToViewleaders(what));
            }
            Effect::ReportDamaged => {
                let id = ctx.disks[machine].id.unwrap_or_default();
                let view = ctx.disks[machine].view.as_ref();
                let configuration = view.and_then(|view| view.configuration(partition));
                let term = configuration.map_or(Term(0), |configuration| configuration.term);
                let what = ToViewleaders::Damaged { node: machine, start, id, partition, term };
                ctx.send(here, Endpoint::Viewleaders, WorldEvent::ToViewleaders(what));
            }
            Effect::WantEndedGrants => {
                // Late enough for the grant to end whose record made the primary ask.
                ctx.process(2 * GRANT, machine, start, ProcessEvent::Input(NodeInput::GrantsEnded(partition)));
            }
            Effect::CheckGrants { check, question } => process.grant_questions.add(check, question),
            Effect::ReportKeysGone { lease } => {
                ctx.trace.note(now, &[16, machine as u64, lease.0], || {
                    format!("{name}: {partition} has no keys of {lease}")
                });
                ctx.counts.leases_cleared += u64::from(ctx.key_places.remove(&(lease, partition)));
            }
            Effect::WantView => self.want_view(ctx),
        }
    }

    /// Sends a message to another node.
    pub(super) fn post(&self, ctx: &mut Context, to: NodeId, partition: PartitionId, message: Message) {
        self.trace_message(ctx, "to", to, partition, &message);
        let disk = &ctx.disks[self.machine];
        let from = disk.id.unwrap_or_default();
        let known = disk.view.as_ref().and_then(|view| view.nodes.get(&to)).map(|node| node.incarnation);
        if let (Some(at), Some(incarnation)) = (ctx.machine_of.get(&to).copied(), known) {
            let envelope = Envelope { from, to: at, incarnation, partition, message };
            ctx.send(Endpoint::Node(self.machine), Endpoint::Node(at), WorldEvent::Peer(envelope));
        }
    }

    /// Asks the viewleaders for the newest view.
    pub(super) fn want_view(&self, ctx: &mut Context) {
        let Some(process) = &self.process else { return };
        let (node, start) = (self.machine, process.start);
        let epoch = ctx.disks[node].view.as_ref().map_or(Epoch(0), |view| view.epoch);
        let what = ToViewleaders::WantView { node, start, epoch };
        ctx.send(Endpoint::Node(node), Endpoint::Viewleaders, WorldEvent::ToViewleaders(what));
    }

    pub(super) fn trace_message(
        &self,
        ctx: &mut Context,
        way: &str,
        peer: NodeId,
        partition: PartitionId,
        message: &Message,
    ) {
        let (now, machine, name) = (ctx.now, self.machine, self.name(ctx));
        let Message { term, body } = message;
        let numbers = match body {
            Body::Append { prev, entries, committed, .. } => [prev.seq.0, entries.len() as u64, committed.0],
            Body::Appended { seq } => [seq.0, 1, 0],
            Body::Confirm { nonce } | Body::Confirmed { nonce, .. } => [*nonce, 2, 0],
            Body::Mismatch { last, committed } | Body::Sealed { last, committed } => [last.seq.0, 3, committed.0],
            Body::Chunk(chunk) => [chunk.snapshot.0, 5, chunk.number],
            _ => [0, 4, 0],
        };
        ctx.trace.note(now, &[9, machine as u64, peer.0, term.0, numbers[0], numbers[1], numbers[2]], || {
            format!("{name}: {partition} {way} {peer}: {term} {}", describe(body))
        });
    }
}

fn site<'a>(
    node: usize,
    start: u64,
    partition: PartitionId,
    disks: &'a [Disk],
    machine_of: &'a BTreeMap<NodeId, usize>,
    lost: &'a BTreeMap<NodeId, Disk>,
) -> Site<'a> {
    Site { node, start, partition, disks, machine_of, lost }
}

fn describe(body: &Body) -> String {
    match body {
        Body::Append { prev, entries, committed, .. } => {
            let ids: Vec<_> = entries.iter().map(|entry| entry.id).collect();
            format!("append {ids:?} after {prev:?}, committed {committed}")
        }
        Body::Chunk(chunk) if chunk.bytes() > 200 => {
            format!("chunk {} of {:?} from {:?}, {} bytes", chunk.number, chunk.snapshot, chunk.start, chunk.bytes())
        }
        other => format!("{other:?}"),
    }
}
