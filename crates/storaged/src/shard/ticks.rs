//! What happens by the clock: ticks, deadlines, expired keys, and requests that need not be remembered any more.
//!
//! The ticker runs only while something needs it, so an idle shard sleeps.

use super::ticker::TICK_MS;
use super::worker::Shard;
use crate::basics::clock::Moment;
use crate::mail::reports::DOUBTS_MAX;
use crate::shard::hosted_replica::FollowerReport;
use bytes::Bytes;
use engine::{EngineError, Keyspace};
use replcore::{DoubtStage, Event, InDoubt};
use types::{PartitionId, RecordKey, RecordKind, Seq};

/// Followers that are behind are reported every so many ticks.
const REPORT_EVERY_TICKS: u64 = 25;
/// A transaction that is not over after so many ticks is in doubt.
const DOUBT_TICKS: u64 = 50;

impl Shard {
    /// Whether a replica, a pending request or waiting changes need the ticker.
    pub(super) fn wants_ticks(&self) -> bool {
        let any_request = !self.pending.is_empty() || !self.waiting.is_empty();
        !self.ticker.slots.is_empty() || any_request || self.backlog.bytes() > 0 || self.stops_at.is_some()
    }

    pub(super) fn on_tick(&mut self) {
        let number = self.ticker.tick(self.now);
        let ticking = std::mem::take(&mut self.ticker.slots);
        for slot in &ticking {
            self.step(*slot, Event::Tick);
        }
        let report = number.is_multiple_of(REPORT_EVERY_TICKS);
        if report {
            self.report_transactions_in_doubt(&ticking);
        }
        for slot in ticking {
            let Some(hosted) = self.replicas.get_mut(slot) else { continue };
            hosted.ticking = hosted.replica.needs_tick();
            let still_ticking = hosted.ticking;
            // A follower that is down causes no ticks, so the last tick must report it.
            if report || !still_ticking || !hosted.reported.behind.is_empty() {
                self.report_followers(slot);
            }
            if still_ticking {
                self.ticker.slots.push(slot);
            }
        }
        if self.ticker.slots.is_empty() {
            self.report_transactions_in_doubt(&[]);
        }
        for (partition, tokens) in self.pending.expired(self.now) {
            self.step(self.slot_of(partition), Event::RequestsTimedOut { tokens });
        }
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
        self.context.reports.doubts(self.context.index, lines);
    }

    /// One line for people.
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

    /// Tells the viewleader which followers are behind, and which learner has caught up.
    pub(super) fn report_followers(&mut self, slot: usize) {
        let Some(hosted) = self.replicas.get_mut(slot) else { return };
        if hosted.serving.is_none() {
            return;
        }
        let now = FollowerReport::of(&hosted.replica);
        if now != hosted.reported {
            hosted.reported.clone_from(&now);
            let partition = hosted.replica.partition();
            self.context.reports.symptoms.set_lagging(partition, &now.confirmed, std::time::Instant::now());
            self.context.reports.followers(partition, now.behind, now.filled);
        }
    }

    /// When the first key expires, or the waiting room needs a look.
    pub(super) fn next_due(&self) -> Option<Moment> {
        [self.next_expiry(), self.waiting.next_due(self.now)].into_iter().flatten().min()
    }

    /// P30 (agreed time): only a time that has certainly come ends a TTL.
    fn next_expiry(&self) -> Option<Moment> {
        let due = self.timers.next(self.now, || self.context.clock.time().earliest_ms);
        due.map(|due| self.expiry_pace.next_look(due))
    }

    /// Proposes to delete keys whose time is over. Their replicas decide.
    pub(super) fn propose_expired(&mut self) {
        if let Err(source) = self.read_distant_timers() {
            let path = self.context.data_dir.clone();
            return self.fail(EngineError::Io { action: "read the timers of TTLs in", path, source }.into());
        }
        if self.next_expiry().is_none_or(|due| due > self.now) || self.stops_at.is_some() {
            return;
        }
        if !self.expiry_pace.allows(self.now, self.context.memory.is_busy() || self.backlog.is_large()) {
            return;
        }
        for (slot, keys) in self.timers.take_due(self.now, self.context.clock.time().earliest_ms) {
            self.expiry_pace.deleted(self.now, keys.len());
            self.step(slot, Event::KeysExpired { keys });
        }
    }

    pub(super) fn make_room_for_timers(&mut self) {
        let keys = || self.context.engine.statistics().keyspaces.values().map(|it| it.user_records as usize).sum();
        self.timers.make_room(self.now, keys);
    }

    fn read_distant_timers(&mut self) -> std::io::Result<()> {
        let is_replaced = |slot, key: &Bytes, version| {
            let Some(replica) = self.replicas.get(slot).map(|hosted| &hosted.replica) else { return true };
            let keyspace = Keyspace { partition: replica.partition(), generation: replica.meta().generation };
            let hidden = RecordKey { kind: RecordKind::Expiry, name: key.clone() };
            let is_other = |stored: Option<Seq>| stored.is_none_or(|stored| stored > version);
            replica.applied().seq >= version && self.context.engine.version(keyspace, &hidden).is_ok_and(is_other)
        };
        self.timers.sift(self.now, is_replaced)?;
        self.make_room_for_timers();
        if self.next_expiry().is_some_and(|due| due <= self.now) {
            self.timers.fetch_due(self.now, self.context.clock.time().earliest_ms)?;
        }
        Ok(())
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
