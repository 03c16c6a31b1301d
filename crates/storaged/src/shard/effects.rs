//! Carries out what replicas ask for: at once, or collected until the burst ends.

use super::worker::Shard;
use crate::mail::codec::answers;
use crate::shard::hosted_replica::FollowerReport;
use crate::store::engine_threads::applier::SnapshotPart;
use crate::store::engine_threads::scan_reader::ScanPage;
use crate::store::engine_threads::snapshot_reader::SnapshotPage;
use engine::Keyspace;
use replcore::{Answer, Effect, Event, Token};
use types::{ErrorCode, PartitionId, Term};

impl Shard {
    pub(super) fn execute(&mut self, slot: usize, partition: PartitionId) {
        let mut effects = std::mem::take(&mut self.effects);
        for effect in effects.drain(..) {
            match effect {
                Effect::Persist { index, record } => self.output.persist(partition, index, &record),
                Effect::Send { to, message } => self.send(to, partition, message),
                Effect::SendToPartition { partition, message } => self.send_to_partition(partition, message),
                Effect::Reply { token, answer } => self.reply(slot, partition, token, answer),
                Effect::ReportActivated { term } => self.context.reports.activated(partition, term),
                Effect::ReportStuck { term, unreachable, holder } => {
                    tracing::warn!(%partition, %term, ?unreachable, ?holder, "the primary makes no progress");
                    self.context.reports.stuck(partition, term, unreachable, holder);
                }
                Effect::ReportDamaged => {
                    self.awaiting_view.insert(slot);
                    tracing::error!(%partition, "the replica is out of service: its data on this node is damaged");
                    let configuration = self.context.view.configuration(partition);
                    let term = configuration.map_or_else(Default::default, |configuration| configuration.term);
                    self.context.reports.damaged(partition, term);
                }
                Effect::WantView => self.context.reports.want_view(),
                Effect::WantEndedGrants => {
                    self.awaiting_grants.insert(slot);
                    self.context.reports.set_wants_ended_grants(true);
                }
                Effect::Serving { term } => self.on_serving(slot, partition, term),
                Effect::DeleteData { generation } => self.context.applier.delete(Keyspace { partition, generation }),
                Effect::ReadState { to, snapshot, generation, after, bytes_max } => {
                    let keyspace = Keyspace { partition, generation };
                    let page = SnapshotPage { keyspace, to, snapshot, after, bytes_max };
                    self.context.snapshot_reader.read(page, self.completions.clone());
                }
                Effect::ScanState { token, generation, query } => {
                    let page = ScanPage { keyspace: Keyspace { partition, generation }, token, query };
                    self.context.scan_reader.read(page, self.completions.clone());
                }
                Effect::StartKeyTimer { key, expiry } => {
                    // Counted from now, not from the burst's beginning, and rounded up: a key never expires early.
                    let from = self.context.clock.now().after_ms(1);
                    self.timers.begin(slot, &key, expiry, from);
                }
                Effect::StopKeyTimers { keys } => self.timers.over(slot, &keys),
                Effect::Install { generation, number, records, start } => {
                    let part = SnapshotPart { keyspace: Keyspace { partition, generation }, number, records, start };
                    self.context.applier.install(part, self.completions.clone());
                }
            }
        }
        self.effects = effects;
    }

    fn reply(&mut self, slot: usize, partition: PartitionId, token: Token, mut answer: Answer) {
        // A request that was answered already is gone.
        let Some(request) = self.pending.take(token) else { return };
        let request = match request.give_back() {
            Ok(()) => return,
            Err(request) => request,
        };
        if let Answer::Page(page) = &mut answer {
            let now_ms = self.context.clock.calendar_ms();
            page.items.iter_mut().for_each(|item| item.lifetime = item.lifetime.map(|it| it.left_at(now_ms)));
        }
        let code = if let Answer::Error(code) = &answer { Some(*code) } else { None };
        let node = self.context.identity.node;
        let mut response = answers::response(request.number, node, partition, answer, &self.context.view);
        match code {
            Some(code) => {
                self.metrics.error(code);
                self.suggest_time(slot, code, &mut response);
            }
            None => self.answered.push(request.arrived),
        }
        self.output.answer(request.outbox, response);
    }

    /// The replica begins or ceases to serve as primary.
    fn on_serving(&mut self, slot: usize, partition: PartitionId, term: Option<Term>) {
        tracing::debug!(%partition, ?term, "serving");
        self.context.reports.serving(partition, term);
        if let Some(hosted) = self.hosted(slot) {
            hosted.serving = term;
            hosted.reported = FollowerReport::default();
        }
        if term.is_none() {
            self.feeds.end(slot, ErrorCode::NotPrimary);
            self.timers.end(slot);
        }
    }

    /// Flushes the replicas that had events, and sends everything out.
    pub(super) fn end_burst(&mut self) {
        let touched = std::mem::take(&mut self.touched);
        for slot in &touched {
            if self.hosted(*slot).is_some_and(|hosted| hosted.replica.needs_flush()) {
                self.step(*slot, Event::Flush);
            }
        }
        // The flush touched no other replicas.
        self.touched = touched;
        for index in 0..self.touched.len() {
            self.settle(self.touched[index]);
        }
        self.touched.clear();
        self.catch_up_watchers();
        self.burst_bytes = 0;
        if self.failed {
            return;
        }
        if self.is_hand_over_due() {
            self.hand_over();
        }
        self.send_transaction_messages();
        self.ask_for_confirmations();
        self.report_memory();
        for (lease, begins) in self.timers.take_lease_changes() {
            self.context.reports.relies_on_lease(self.context.index, lease, begins);
        }
        let counts = self.output.send_out(self.context.log.as_ref(), &self.completions);
        if !self.answered.is_empty() {
            self.slow_requests.look_at(&self.answered);
            self.context.reports.requests.count(&mut self.answered);
        }
        self.submissions += u64::from(counts.log_records > 0);
        self.metrics.burst(counts, self.backlog.bytes(), self.pending.len(), self.timers.len());
        self.answer_trimming();
    }

    /// Updates what the shard remembers of a replica, after its flush.
    fn settle(&mut self, slot: usize) {
        let now = self.now;
        let Some(Some(hosted)) = self.replicas.get_mut(slot) else { return };
        hosted.touched = false;
        self.feeds.feed(slot, &hosted.replica, &self.context.clock);
        // The viewleader waits for a learner to catch up, so this is reported at once.
        let report = hosted.serving.is_some() && hosted.reported.filled != hosted.replica.caught_up_learner();
        if !hosted.ticking && hosted.replica.needs_tick() {
            hosted.ticking = true;
            self.ticking.push(slot);
        }
        let memory = hosted.replica.memory_use();
        self.memory.replace(hosted.memory, memory);
        hosted.memory = memory;
        let bytes = hosted.replica.unapplied_bytes();
        if bytes != hosted.unapplied_bytes {
            self.backlog.count(hosted.unapplied_bytes, bytes, now);
            hosted.unapplied_bytes = bytes;
        }
        if bytes > 0 && !hosted.in_backlog {
            hosted.in_backlog = true;
            self.backlog.slots.push(slot);
        }
        if report {
            self.report_followers(slot);
        }
    }
}
