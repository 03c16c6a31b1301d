//! A shard's periodic work: it sends ticks, checks deadlines, makes reports, and forgets old request IDs.
//!
//! The ticker runs only while something needs it, so an idle shard sleeps.

pub(super) mod state;

use super::worker::Shard;
use crate::basics::clock::TICK_MS;
use crate::messaging::reports::doubts::DOUBTS_MAX;
use crate::messaging::reports::serving::Followers;
use replcore::{DoubtStage, Event, InDoubt};
use types::PartitionId;

/// The number of ticks between two reports of followers that are behind, and of transactions in doubt.
const REPORT_EVERY_TICKS: u64 = 25;
/// A transaction that is not over after so many ticks is in doubt.
const DOUBT_TICKS: u64 = 50;

impl Shard {
    /// Whether a replica, a request or waiting changes need the ticker.
    pub(super) fn wants_ticks(&self) -> bool {
        !self.ticker.slots.is_empty() || self.requests.want_ticks() || self.checkpoints.backlog().bytes() > 0
    }

    pub(super) fn tick_if_due(&mut self) {
        if self.now < self.ticker.last.after_ms(TICK_MS) || !self.wants_ticks() {
            return;
        }
        (self.ticker.last, self.ticker.count) = (self.now, self.ticker.count + 1);
        let ticking = std::mem::take(&mut self.ticker.slots);
        let delays = self.context.peers.delays();
        for slot in &ticking {
            self.step(*slot, Event::DelayedTick { delays: delays.clone() });
        }
        let report = self.ticker.count.is_multiple_of(REPORT_EVERY_TICKS);
        if report {
            self.report_transactions_in_doubt(&ticking);
        }
        for slot in ticking {
            let Some(hosted) = self.replicas.get_mut(slot) else { continue };
            hosted.ticking = hosted.replica.needs_tick();
            let still_ticking = hosted.ticking;
            // A follower that is down causes no ticks, so the last tick must report it.
            if report || !still_ticking || !hosted.reported.behind.is_empty() || hosted.reported.is_blocked {
                self.report_followers(slot);
            }
            if still_ticking {
                self.ticker.slots.push(slot);
            }
        }
        if self.ticker.slots.is_empty() {
            self.report_transactions_in_doubt(&[]);
        }
        self.time_out_requests();
    }

    /// Logs each transaction that takes long once, and reports some to the viewleader.
    fn report_transactions_in_doubt(&mut self, ticking: &[usize]) {
        let (mut count, mut lines) = (0, Vec::new());
        for slot in ticking {
            let Some(hosted) = self.replicas.get_mut(*slot) else { continue };
            let partition = hosted.replica.partition();
            for doubt in hosted.replica.in_doubt() {
                let ticks = u64::from(doubt.ticks);
                if ticks < DOUBT_TICKS {
                    continue;
                }
                count += 1;
                if ticks < DOUBT_TICKS + REPORT_EVERY_TICKS {
                    tracing::warn!(%partition, ?doubt, "a transaction is in doubt");
                }
                if lines.len() < DOUBTS_MAX {
                    lines.push(self.describe_doubt(partition, &doubt));
                }
            }
        }
        self.metrics.in_doubt(count);
        self.context.reports.doubts.replace(self.context.index, lines);
    }

    /// Describes a transaction in doubt in one line, for `dhtctl status`.
    fn describe_doubt(&self, partition: PartitionId, doubt: &InDoubt) -> String {
        let place = |of: &PartitionId| match self.context.view.configuration(*of).and_then(|it| it.primary()) {
            Some(primary) => format!("{of} on {primary}"),
            None => of.to_string(),
        };
        let stage = match doubt.stage {
            DoubtStage::Voting => "waits for votes",
            DoubtStage::Telling => "is decided, but not every participant knows it",
            DoubtStage::Prepared => "holds locks and waits for its decision",
        };
        let waits_for: Vec<String> = doubt.waits_for.iter().map(place).collect();
        let seconds = u64::from(doubt.ticks) * TICK_MS / 1000;
        let (attempt, node) = (doubt.attempt, self.context.identity.node);
        format!(
            "transaction {attempt} on {partition} on {node} {stage} for {seconds} s; no answer from {}",
            waits_for.join(", ")
        )
    }

    /// Reports to the viewleader which followers are behind, and which learner has caught up.
    pub(super) fn report_followers(&mut self, slot: usize) {
        let Some(hosted) = self.replicas.get_mut(slot) else { return };
        if hosted.serving.is_none() {
            return;
        }
        let now = Followers::of(&hosted.replica);
        if now != hosted.reported {
            hosted.reported.clone_from(&now);
            let partition = hosted.replica.partition();
            self.context.reports.serving.set_followers(partition, now, std::time::Instant::now());
        }
    }

    /// P28 (request IDs): forgets old requests, even if there are no writes, and divides the memory for them.
    pub(super) fn forget_requests(&mut self) {
        self.memory.divide(&mut self.replicas);
        let (time, now) = (self.context.clock.time(), self.now);
        for slot in self.replicas.slots() {
            let Some(hosted) = self.replicas.get_mut(slot) else { continue };
            let Some(newest) = hosted.replica.newest_request() else { continue };
            let before = hosted.stamp_window(time, now).forget_at_rest(newest);
            if hosted.replica.oldest_request().is_some_and(|oldest| oldest < before) {
                self.step(slot, Event::Forget { before });
            }
        }
    }
}
