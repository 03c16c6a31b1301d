//! Carries out what replicas ask for: at once, or collected until the burst ends.

use super::ticks::state::TICK_MS;
use super::worker::Shard;
use crate::messaging::reports::grants::GrantInput;
use crate::messaging::reports::incidents::Stuck;
use crate::messaging::reports::serving::Followers;
use crate::messaging::shard_inbox::Completion;
use crate::store::engine_threads::applier::SnapshotPart;
use crate::store::engine_threads::scan_reader::ScanPage;
use crate::store::engine_threads::snapshot_reader::SnapshotPage;
use crate::watches::LogReader;
use engine::Keyspace;
use replcore::{Effect, Event};
use std::sync::Arc;
use types::{ErrorCode, PartitionId, Term};

impl Shard {
    pub(super) fn execute(&mut self, slot: usize, partition: PartitionId, effects: &mut Vec<Effect>) {
        for effect in effects.drain(..) {
            match effect {
                Effect::Persist { index, record } => self.output.persist(partition, index, &record),
                Effect::Send { to, message } => self.send(to, partition, message),
                Effect::SendToPartition { partition, message } => self.send_to_partition(partition, message),
                Effect::Reply { handle, answer } => self.reply(handle, answer),
                Effect::PassOn { ticket, answer, .. } => self.pass_on(partition, ticket, answer),
                Effect::ReportActivated { term } => self.context.reports.incidents.activated(partition, term),
                Effect::ReportStuck { term, unreachable, holder, waited_ticks } => {
                    tracing::warn!(%partition, %term, ?unreachable, ?holder, "the primary makes no progress");
                    let waited_ms = waited_ticks.saturating_mul(TICK_MS as u32);
                    self.context.reports.incidents.stuck(partition, Stuck { term, unreachable, holder, waited_ms });
                }
                Effect::ReportDamaged => {
                    self.replicas.awaiting_view.insert(slot);
                    tracing::error!(%partition, "the replica is out of service: its data on this node is damaged");
                    let configuration = self.context.view.configuration(partition);
                    let term = configuration.map_or_else(Default::default, |configuration| configuration.term);
                    self.context.reports.incidents.damaged(partition, term);
                }
                Effect::WantView => self.context.reports.hurry.notify_one(),
                Effect::WantEndedGrants => {
                    self.replicas.awaiting_grants.insert(slot);
                    self.context.fencing_tokens.set_wants_ended_grants(true);
                }
                Effect::CheckGrants { check, question } => {
                    self.context.reports.grants.push(GrantInput::Check(check, question));
                }
                Effect::ReportKeysGone { lease } => {
                    self.context.reports.grants.push(GrantInput::KeysGone(lease, partition));
                }
                Effect::Serving { term } => self.on_serving(slot, partition, term),
                Effect::DeleteData { generation } => self.context.applier.delete(Keyspace { partition, generation }),
                Effect::ReadState { to, snapshot, generation, after, bytes_max, is_urgent } => {
                    let keyspace = Keyspace { partition, generation };
                    let page = SnapshotPage { keyspace, to, snapshot, after, bytes_max, is_urgent };
                    self.context.snapshot_reader.read(page, self.completions.clone());
                }
                Effect::HurryRead { to } => self.context.snapshot_reader.hurry(partition, to),
                Effect::WantTurn { to, wish } => {
                    self.output.peer(to).into_iter().for_each(|outbox| outbox.want_turn(partition, wish));
                }
                Effect::ScanState { handle, generation, query } => {
                    let place = self.requests.pending().get(handle).and_then(|request| request.reply_to.place());
                    let (keyspace, place) = (Keyspace { partition, generation }, place.map(Arc::downgrade));
                    let page = ScanPage { keyspace, handle, query, place };
                    self.context.scan_reader.read(page, self.completions.clone());
                }
                Effect::StartKeyTimer { key, expiry } => self.start_timer(slot, &key, expiry),
                Effect::StopKeyTimers { keys } => self.expiry.timers.over(slot, &keys),
                Effect::Install { generation, number, records, deleted, start } => {
                    let part =
                        SnapshotPart { keyspace: Keyspace { partition, generation }, number, records, deleted, start };
                    self.context.applier.install(part, self.completions.clone());
                }
            }
        }
    }

    /// The replica begins or ceases to serve as primary.
    fn on_serving(&mut self, slot: usize, partition: PartitionId, term: Option<Term>) {
        tracing::debug!(%partition, ?term, "serving");
        let mut followers = Followers::default();
        if let Some(hosted) = self.replicas.get_mut(slot) {
            if term.is_some() {
                followers = Followers { filled: None, ..Followers::of(&hosted.replica) };
            }
            hosted.serving = term;
            hosted.reported.clone_from(&followers);
        }
        self.context.reports.serving.set_term(partition, term.zip(Some(followers)), std::time::Instant::now());
        if term.is_none() {
            self.watches.end(partition, ErrorCode::NotPrimary);
            self.expiry.timers.end(slot);
        }
    }

    /// Flushes the replicas that had events, and sends everything out.
    pub(super) fn end_burst(&mut self) {
        // A flush touches no other replica.
        for index in 0..self.replicas.touched().len() {
            let slot = self.replicas.touched()[index];
            if self.replicas.get(slot).is_some_and(|hosted| hosted.replica.needs_flush()) {
                self.step(slot, Event::Flush);
            }
            self.settle(slot);
        }
        self.replicas.end_burst();
        if self.catch_up.take_finished() {
            self.context.shards.at(self.context.index).set_caught_up();
        }
        let agreed_ms = &|| self.context.clock.agreed_ms();
        let reader = LogReader { agreed_ms, offset: self.context.session_state.version_offset() };
        self.watches.catch_up(reader, |partition| match self.replicas.get(self.context.slot_of(partition)) {
            _ if self.requests.is_stopping() => Err(ErrorCode::ShuttingDown),
            hosted => hosted.map(|hosted| &hosted.replica).ok_or(ErrorCode::NotPrimary),
        });
        if self.watches.wants_to_wake() {
            // This shard holds the receiver.
            let _sent = self.completions.send(Completion::CatchUpWatches);
        }
        (self.output.bytes, self.output.counted) = (0, 0);
        if self.has_failed() {
            return;
        }
        if self.is_hand_over_due() {
            self.hand_over();
        }
        self.send_transaction_messages();
        self.ask_for_confirmations();
        self.memory.report(&mut self.replicas, self.expiry.timers.pinned_bytes());
        for (lease, begins) in self.expiry.timers.take_lease_changes() {
            self.context.reports.leases.rely(self.context.index, lease, begins);
        }
        let counts = self.output.send_out(self.context.log.as_ref(), &self.completions);
        if !self.output.answered.is_empty() {
            self.slow_requests.report_slowest(&self.output.answered);
            self.context.reports.requests.count(&mut self.output.answered);
        }
        if counts.log_records > 0 {
            self.checkpoints.count_submission();
        }
        self.metrics.burst(
            counts,
            self.checkpoints.backlog().bytes(),
            self.requests.pending().len(),
            self.expiry.timers.len(),
        );
        self.answer_trimming();
    }

    /// Updates the shard's bookkeeping for a replica after its flush, and sends new changes to its watches.
    fn settle(&mut self, slot: usize) {
        let Some(hosted) = self.replicas.get_mut(slot) else { return };
        let agreed_ms = &|| self.context.clock.agreed_ms();
        let reader = LogReader { agreed_ms, offset: self.context.session_state.version_offset() };
        self.watches.send_committed(&hosted.replica, reader);
        self.catch_up.on_flushed(slot, &hosted.replica);
        self.ticker.add_if_needed(slot, hosted);
        // The viewleader waits for a learner to catch up, so this is reported at once. Other changes are reported with the ticks,
        // or at once if the replica gets no ticks.
        let report = hosted.serving.is_some()
            && (!hosted.ticking || hosted.reported.filled != hosted.replica.caught_up_learner());
        self.memory.count(hosted);
        self.checkpoints.count_unapplied(slot, hosted, self.now);
        if report {
            self.report_followers(slot);
        }
    }
}
