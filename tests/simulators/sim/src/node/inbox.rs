//! Handles everything in a node's inbox, then flushes the replicas that were involved.

use super::{Node, RECONNECT_EVERY, grants};
use crate::context::Context;
use crate::event_queue::{GRANT, MS};
use crate::events::{NodeInput, ProcessEvent, Request, RequestBody, WorldEvent};
use crate::network::Endpoint;
use replcore::{
    Answer, Body, CountAnswer, Delays, Event, Forwarder, Message, Proposal, Replica, RequestDigest, RequestHandle,
    Ticket, TransactionProposal, Verdict, check_message,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use types::{EndedGrants, Epoch, ErrorCode, FencingToken, NodeId, PartitionId, ProtocolLevel, Seq, Stamp, Term};

impl Node {
    pub(super) fn run(&mut self, ctx: &mut Context) {
        let mut touched = BTreeSet::new();
        while let Some(input) = self.process.as_mut().and_then(|process| process.inbox.pop_front()) {
            self.work(ctx, input, &mut touched);
        }
        for partition in &touched {
            self.step(ctx, *partition, Event::Flush);
        }
        // A failed check lets the next one begin.
        while let failed = self.ask_about_grants(ctx)
            && !failed.is_empty()
        {
            for (partition, event) in failed {
                touched.insert(partition);
                self.step(ctx, partition, event);
                self.step(ctx, partition, Event::Flush);
            }
        }
        self.ask_for_promises(ctx);
        for partition in touched {
            self.feed(ctx, partition);
            self.apply(ctx, partition);
        }
        self.sync(ctx);
    }

    pub(super) fn work(&mut self, ctx: &mut Context, input: NodeInput, touched: &mut BTreeSet<PartitionId>) {
        let mut one = |node: &mut Node, ctx: &mut Context, partition, event| {
            touched.insert(partition);
            node.step(ctx, partition, event);
        };
        match input {
            NodeInput::Peer { from, partition, message } => {
                self.trace_message(ctx, "from", from, partition, &message);
                let Some(process) = &mut self.process else { return };
                match message.body {
                    Body::CountPromises { round } => {
                        let body = Body::PromisesCounted { round, promises: process.promises };
                        return self.post(ctx, from, partition, Message { body, ..message });
                    }
                    Body::PromisesCounted { round, promises } => {
                        let CountAnswer { confirmed, unconfirmed } = process.rounds.on_counted(from, round, promises);
                        for (partition, message) in confirmed {
                            one(self, ctx, partition, Event::Message { from, message });
                        }
                        for (partition, message) in unconfirmed {
                            self.post(ctx, from, partition, message);
                        }
                        self.revisit_glances(ctx, touched, |held, rounds| {
                            held.on_counted(from, round, promises, rounds)
                        });
                        return;
                    }
                    _ => process.rounds.on_receive(from, partition, &message),
                }
                let view = ctx.disks[self.machine].view.as_deref();
                let epoch = view.map_or(Epoch(0), |view| view.epoch);
                let configuration = view.and_then(|view| view.configuration(partition)).map(AsRef::as_ref);
                match check_message(from, &message, epoch, configuration) {
                    Verdict::Accept => {}
                    Verdict::TooEarly => return self.want_view(ctx),
                    Verdict::Impossible => {
                        let what = format!("{from} sent an impossible message about {partition}: {message:?}");
                        return ctx.invariants.violated("message", what);
                    }
                }
                one(self, ctx, partition, Event::Message { from, message });
            }
            NodeInput::Partition { partition, message } => {
                let (now, machine, name) = (ctx.now, self.machine, self.name(ctx));
                let numbers = [15, machine as u64, u64::from(partition.0), message.attempt.counter];
                ctx.trace.note(now, &numbers, || {
                    format!("{name}: {partition} from {}: {} {:?}", message.from, message.attempt, message.body)
                });
                one(self, ctx, partition, Event::FromPartition { message });
            }
            NodeInput::Persisted { partition, through } => one(self, ctx, partition, Event::Persisted { through }),
            NodeInput::Applied { partition, generation, through } => {
                one(self, ctx, partition, Event::Applied { generation, through });
            }
            NodeInput::Installed { partition, generation, number } => {
                one(self, ctx, partition, Event::Installed { generation, number });
            }
            NodeInput::StateRead { partition, to, snapshot, applied, records } => {
                one(self, ctx, partition, Event::StateRead { to, snapshot, applied, records });
            }
            NodeInput::Expire { partition, handle } => {
                if self.process.as_ref().is_some_and(|process| process.requests.contains_key(&handle)) {
                    one(self, ctx, partition, Event::RequestsTimedOut { handles: vec![handle] });
                }
            }
            NodeInput::Scanned { partition, handle, applied, records, ended } => {
                one(self, ctx, partition, Event::Scanned { handle, applied, records, ended });
            }
            NodeInput::Subscribe(subscription) => {
                touched.insert(subscription.partition);
                self.watch(subscription);
            }
            NodeInput::KeyExpired { partition, key, version } => {
                if self.key_expired(ctx, partition, &key, version) {
                    one(self, ctx, partition, Event::KeysExpired { keys: vec![(key, version)] });
                }
            }
            NodeInput::GrantsEnded(partition) => {
                // Clients use the next token as that of the present holder.
                let ended = EndedGrants::new(FencingToken(ctx.now / GRANT), []);
                one(self, ctx, partition, Event::GrantsEnded { ended: Arc::new(ended) });
            }
            NodeInput::AtLeader(number, question) => self.answer_as_leader(ctx, number, &question),
            NodeInput::FromLeader(number, answer) => {
                for (partition, event) in self.hear_about_grants(ctx, number, answer) {
                    one(self, ctx, partition, event);
                }
            }
            NodeInput::Damaged(partition) => one(self, ctx, partition, Event::Damaged),
            NodeInput::View(view) => {
                self.expect_clocks(ctx, &view);
                let (now, machine, name) = (ctx.now, self.machine, self.name(ctx));
                ctx.trace.note(now, &[4, machine as u64, view.epoch.0], || format!("{name}: view {}", view.epoch));
                if let Some(process) = &mut self.process {
                    let boot = types::BootId((((machine as u64 + 1) << 20) + process.start) as u32);
                    process.level = process.level.max(view.level);
                    process.replicas.iter_mut().for_each(|replica| replica.set_boot(boot, process.level));
                }
                for (partition, configuration) in view.partition_count.ids().zip(&view.configurations) {
                    let configuration = configuration.clone();
                    one(self, ctx, partition, Event::View { epoch: view.epoch, configuration });
                }
                let before = self.process.as_mut().and_then(|process| process.told_view.replace(view.clone()));
                if let Some(event) = before.and_then(|before| Event::new_primaries(&before, &view)) {
                    for partition in view.partition_count.ids() {
                        if self.replica(partition).is_some_and(Replica::needs_tick) {
                            one(self, ctx, partition, event.clone());
                        }
                    }
                }
            }
            NodeInput::ClockQuestion { from, start, question } => self.tell_time(ctx, from, start, question),
            NodeInput::ClockAnswer { question, reading } => self.hear_time(ctx, question, reading),
            NodeInput::Tick => {
                for (partition, event) in grants::leftovers(ctx) {
                    one(self, ctx, partition, event);
                }
                let running = ctx.network.slow_peers(ctx.now, self.machine).filter(|(peer, _)| ctx.up[*peer]);
                let delays_ms = running.filter_map(|(peer, ms)| Some((ctx.disks[peer].id?, ms)));
                let delays = Delays::new(delays_ms, ctx.plan.tick_every / MS);
                for partition in (0..ctx.plan.partitions).map(PartitionId) {
                    if self.replica(partition).is_some_and(Replica::needs_tick) {
                        one(self, ctx, partition, Event::DelayedTick { delays: delays.clone() });
                    }
                }
            }
            NodeInput::Forget => {
                let before = Stamp(self.now_ms(ctx).saturating_sub(ctx.plan.request_memory_ms));
                for partition in (0..ctx.plan.partitions).map(PartitionId) {
                    if self.replica(partition).and_then(Replica::oldest_request).is_some_and(|oldest| oldest < before) {
                        one(self, ctx, partition, Event::Forget { before });
                    }
                    if self.replica(partition).is_some_and(Replica::keeps_for_readers) {
                        one(self, ctx, partition, Event::Age);
                    }
                }
                self.revisit_glances(ctx, touched, |held, _| held.give_up());
            }
            NodeInput::Round { peer, arrived } => touched.extend(self.send_rounds(ctx, peer, arrived)),
            NodeInput::PeerUp(peer) => {
                self.forget_rounds(peer);
                self.forget_refills(peer);
                for partition in (0..ctx.plan.partitions).map(PartitionId) {
                    one(self, ctx, partition, Event::PeerUp { peer });
                }
            }
            NodeInput::PeerDown(peer) => {
                self.forget_rounds(peer);
                self.forget_refills(peer);
                if let Some(start) = self.start_number() {
                    let delay = ctx.between(MS, RECONNECT_EVERY);
                    ctx.process(delay, self.machine, start, ProcessEvent::Reconnect(peer));
                }
                for partition in (0..ctx.plan.partitions).map(PartitionId) {
                    one(self, ctx, partition, Event::PeerDown { peer });
                }
            }
            NodeInput::Saved => {
                for partition in (0..ctx.plan.partitions).map(PartitionId) {
                    let (generation, through) = ctx.disks[self.machine].saved_through(partition);
                    // Every now and then, pretend that the disk is short of space.
                    let make_room = through.0 % 8 == 7;
                    one(self, ctx, partition, Event::Checkpointed { generation, through, make_room });
                }
                self.trim(ctx);
            }
            NodeInput::Request(request) => {
                let partition = request.partition;
                if self.is_accepted() {
                    touched.insert(partition);
                }
                self.glance_or_begin(ctx, request, touched);
            }
            NodeInput::Viewleaders(what) => self.receive(ctx, what, touched),
        }
    }

    /// P17 (confirmed reads): asks other nodes for their counts, in the place of many replicas.
    fn ask_for_promises(&mut self, ctx: &mut Context) {
        let Some(process) = &mut self.process else { return };
        let questions: Vec<_> = process.rounds.begin().collect();
        for (peer, question) in questions {
            self.post(ctx, peer, PartitionId(0), question);
        }
    }

    fn forget_rounds(&mut self, peer: NodeId) {
        if let Some(process) = &mut self.process {
            process.rounds.on_stream_changed(peer);
        }
    }

    /// Trims the log, after everything else that the old records say was written again.
    pub(super) fn trim(&mut self, ctx: &mut Context) {
        let Some(process) = self.process.as_ref().filter(|p| p.cut.is_none() && !p.replicas.is_empty()) else { return };
        let first_kept: Vec<Seq> = process.replicas.iter().map(Replica::first_kept).collect();
        let cut = ctx.disks[self.machine].needless(&first_kept);
        for partition in (0..ctx.plan.partitions).map(PartitionId) {
            self.step(ctx, partition, Event::WriteMeta);
        }
        let written = ctx.disks[self.machine].end();
        if let Some(process) = &mut self.process {
            process.cut = Some((cut, written));
        }
    }

    pub(super) fn begin(&mut self, ctx: &mut Context, request: Request) {
        let forget_before = Stamp(self.now_ms(ctx).saturating_sub(ctx.plan.request_memory_ms));
        let forwarding = self.forwarding(ctx, &request);
        // A node knows the time only once it is accepted.
        let arrived_ms = if self.is_accepted() { self.time(ctx).earliest_ms } else { 0 };
        let Some(process) = &mut self.process else { return };
        if process.accepted_at.is_none() {
            return self.answer(ctx, &request, Answer::Error(ErrorCode::Unavailable));
        }
        process.handles += 1;
        if let Some((node, vouched)) = forwarding {
            let ticket = Ticket(((self.machine as u64) << 48) + (process.start << 32) + process.handles);
            let forwarder = ctx.disks[self.machine].id.map(|node| Forwarder { node, ticket });
            let request = Request { vouched, forwarder: forwarder.filter(|_| ctx.plan.has_distances), ..request };
            process.tickets.extend(request.forwarder.map(|_| (ticket, request.clone())));
            return ctx.send(Endpoint::Node(self.machine), Endpoint::Node(node), WorldEvent::Request { node, request });
        }
        let (handle, partition) = (RequestHandle(process.handles), request.partition);
        if let RequestBody::Mutate { id, .. } | RequestBody::Transact { id, .. } = &request.body
            && process.level < ProtocolLevel::V0_8
        {
            ctx.invariants.arrived_at_level_0_7(*id);
        }
        let event = match &request.body {
            RequestBody::Get(key) => Event::Read { handle, key: key.clone() },
            RequestBody::Range(query, at) => {
                if let Some(id) = query.snapshot {
                    process.opened_at_ms.entry((partition, id)).or_insert(arrived_ms);
                } else if query.purpose == types::RangePurpose::List {
                    process.listed_at_ms.insert(handle, arrived_ms);
                }
                Event::read_range(handle, query.clone(), *at)
            }
            RequestBody::Mutate { id, stamp, mutation } => {
                let (id, stamp, mutation) = (*id, *stamp, mutation.clone());
                let digest = RequestDigest::of_mutation(&mutation);
                Event::Mutate { handle, proposal: Proposal { id, digest, stamp, mutation, forget_before } }
            }
            RequestBody::Transact { id, stamp, transaction, ranges } => {
                let claim_ticks = [0, 0, 3, 10][id.counter as usize % 4];
                let rank = ctx.plan.has_claims.then_some(types::Rank { began: *stamp, number: id.client, claim_ticks });
                let (id, stamp, parts) = (*id, *stamp, transaction.split_ranked(ctx.plan.partition_count(), rank));
                let on_failure = crate::transaction_client::on_failure(id.counter);
                let digest = RequestDigest::of_transaction(transaction, on_failure).with_ranges(ranges);
                // P71 (settled retries): clients of 0.6 don't ask for it.
                let logs_outcome = request.attempt > 0 && !transaction.is_read_only() && id.counter % 3 != 0;
                let proposal = TransactionProposal {
                    id,
                    digest,
                    stamp,
                    parts,
                    ranges: ranges.clone(),
                    on_failure,
                    logs_outcome,
                    forget_before,
                };
                Event::Transact { handle, proposal: Box::new(proposal) }
            }
            RequestBody::Collect(keys) => Event::ReadKeys { handle, keys: keys.clone() },
        };
        let expire = ProcessEvent::Input(NodeInput::Expire { partition, handle });
        ctx.process(request.timeout, self.machine, process.start, expire);
        let event = event.vouched(request.vouched);
        process.requests.insert(handle, request);
        self.step(ctx, partition, event);
    }

    pub(super) fn answer(&mut self, ctx: &mut Context, request: &Request, answer: Answer) {
        let Request { client, number, attempt, .. } = *request;
        let what = WorldEvent::Answered { client, number, attempt, answer };
        ctx.send(Endpoint::Node(self.machine), Endpoint::Clients, what);
    }

    fn vouching_node(&self, ctx: &Context) -> Option<replcore::VouchingNode> {
        let process = self.process.as_ref().filter(|_| self.is_accepted())?;
        let has_damaged_replica = process.replicas.iter().any(Replica::is_out_of_service);
        Some(replcore::VouchingNode { node: ctx.disks[self.machine].id?, has_damaged_replica })
    }

    /// If this node forwards the request: the machine of the primary, and the term for which it vouches. With distances, learners
    /// and the followers of larger groups ask for early answers too. They must get none.
    fn forwarding(&self, ctx: &Context, request: &Request) -> Option<(usize, Option<Term>)> {
        let configuration = ctx.disks[self.machine].view.as_ref()?.configuration(request.partition)?;
        let vouched = self.vouching_node(ctx)?.vouched_term(configuration);
        let forwards = ctx.plan.has_distances || vouched.is_some() && matches!(request.body, RequestBody::Get(_));
        let is_new = request.vouched.is_none() && request.forwarder.is_none();
        let primary = *ctx.machine_of.get(&configuration.primary()?)?;
        (forwards && is_new && primary != self.machine).then_some((primary, vouched))
    }

    pub(crate) fn send_receipt(&self, ctx: &mut Context, client: usize, batch: u64) {
        let vouching_node = self.vouching_node(ctx).zip(ctx.disks[self.machine].view.as_ref());
        if let Some(receipt) =
            vouching_node.and_then(|(vouching_node, view)| vouching_node.receipt(batch, view.map_digest()))
        {
            ctx.send(Endpoint::Node(self.machine), Endpoint::Clients, WorldEvent::Receipt { client, receipt });
        }
    }
}
