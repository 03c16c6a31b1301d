//! Decides when a shard hands committed changes to the engine.
//!
//! Hand-overs are rare, because a put costs more in the engine than in all earlier steps, and rewrites of one key merge while
//! they wait. To keep the memory from filling, a hand-over is due after a number of bytes, or after some time. It is due at once
//! when another task asks for it, to trim the log or to count keys.

use crate::basics::clock::Moment;
use crate::messaging::apply_scope::ApplyScope;

/// Changes wait no longer than this.
const AGE_MAX_MS: u64 = 5_000;

/// When the backlog reaches this multiple of `bytes_max`, the engine can't keep up, and new changes are refused.
const OVERLOAD_FACTOR: usize = 8;

/// The committed changes of a shard that the engine does not have yet. A `W` is a waiter, which is answered once the engine has them.
#[derive(Debug)]
pub(crate) struct ApplyBacklog<W> {
    /// Slots of the replicas that have such changes.
    pub(crate) slots: Vec<usize>,
    bytes: usize,
    bytes_max: usize,
    /// When the last hand-over happened, or when the backlog ceased to be empty after that.
    since: Moment,
    /// The engine is applying the last batch. It gets one batch at a time.
    applying: bool,
    /// The waiters, each with its partitions and with the submission to the write-ahead log that must be durable first.
    /// P9 (commit by majority): a primary may acknowledge an entry before it is on its own disk, but must not apply it earlier.
    asked: Vec<(u64, ApplyScope, W)>,
    /// The waiters for the batch that the engine is applying.
    handed_over: Vec<W>,
}

impl<W> ApplyBacklog<W> {
    /// The engine gets the changes when there are `bytes_max`.
    pub(crate) fn new(bytes_max: usize) -> ApplyBacklog<W> {
        ApplyBacklog {
            slots: Vec::new(),
            bytes: 0,
            bytes_max,
            since: Moment(0),
            applying: false,
            asked: Vec::new(),
            handed_over: Vec::new(),
        }
    }

    /// The changes of one replica take `after` bytes now instead of `before`.
    pub(crate) fn count(&mut self, before: usize, after: usize, now: Moment) {
        if self.bytes == 0 && after > 0 {
            self.since = now;
        }
        self.bytes = self.bytes + after - before;
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether there are enough changes for a hand-over. Such a backlog shrinks even if no new entry arrives.
    pub(crate) fn is_large(&self) -> bool {
        self.bytes >= self.bytes_max
    }

    /// Whether the engine can't keep up.
    pub(crate) fn is_overloaded(&self) -> bool {
        self.bytes / OVERLOAD_FACTOR >= self.bytes_max
    }

    /// `waiter` wants the engine to have everything that these partitions have committed so far, all of which is durable after
    /// this submission to the write-ahead log.
    pub(crate) fn ask(&mut self, submission: u64, scope: ApplyScope, waiter: W) {
        self.asked.push((submission, scope, waiter));
    }

    /// The partitions that waiters have asked for, counting only waiters whose submissions are durable.
    pub(crate) fn asked_for(&self, durable_submissions: u64) -> Option<ApplyScope> {
        let ready = self.asked.iter().filter(|(submission, ..)| *submission <= durable_submissions);
        ready.map(|(_, scope, _)| *scope).reduce(ApplyScope::with)
    }

    /// Whether there is anything to hand over, and the engine is not applying a batch.
    pub(crate) fn is_ready(&self) -> bool {
        self.bytes > 0 && !self.applying
    }

    /// Whether it is time to hand over.
    pub(crate) fn is_due(&self, now: Moment, durable_submissions: u64) -> bool {
        let wanted = self.asked_for(durable_submissions).is_some()
            || self.is_large()
            || (self.bytes > 0 && now >= self.since.after_ms(AGE_MAX_MS));
        wanted && !self.applying
    }

    /// The shard has handed changes to the engine, or had none (`any` is false). Returns the waiters that can be answered now.
    pub(crate) fn handed_over(&mut self, any: bool, now: Moment, durable_submissions: u64) -> Vec<W> {
        self.applying = any;
        self.since = now;
        let ready = self.asked.extract_if(.., |(submission, ..)| *submission <= durable_submissions);
        let ready: Vec<W> = ready.map(|(.., waiter)| waiter).collect();
        if any {
            self.handed_over = ready;
            return Vec::new();
        }
        ready
    }

    /// The engine has applied the last batch. Returns the waiters for that batch.
    pub(crate) fn applied(&mut self) -> Vec<W> {
        self.applying = false;
        std::mem::take(&mut self.handed_over)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against an answer that comes before the engine has what was committed when it was asked for.
    #[test]
    fn a_waiter_is_answered_after_the_batch_that_follows_its_question() {
        let mut backlog = ApplyBacklog::new(100);
        backlog.count(0, 150, Moment(0));
        assert!(backlog.is_due(Moment(0), 0));
        assert!(backlog.handed_over(true, Moment(0), 0).is_empty());
        backlog.count(0, 10, Moment(1));
        backlog.ask(0, ApplyScope::All, "trimmer");
        assert!(!backlog.is_due(Moment(1), 0), "one batch at a time");
        assert!(backlog.applied().is_empty(), "the first batch lacks what came after it");
        backlog.count(150, 0, Moment(2));
        assert!(backlog.is_due(Moment(2), 0));
        assert!(backlog.handed_over(true, Moment(2), 0).is_empty());
        assert_eq!(backlog.applied(), ["trimmer"]);
        assert_eq!(backlog.bytes(), 10);
        assert!(!backlog.is_due(Moment(3), 0) && !backlog.is_overloaded());
        assert!(backlog.is_due(Moment(2 + AGE_MAX_MS), 0), "a few old changes are due too");
    }

    /// Guards against an acknowledged write that is not counted, because the primary's own disk was slower than the others'.
    #[test]
    fn a_waiter_waits_for_the_own_disk() {
        let mut backlog = ApplyBacklog::new(100);
        backlog.ask(7, ApplyScope::All, "counter");
        assert!(!backlog.is_due(Moment(0), 6));
        assert!(backlog.handed_over(false, Moment(0), 6).is_empty());
        assert!(backlog.is_due(Moment(0), 7));
        assert_eq!(backlog.handed_over(false, Moment(0), 7), ["counter"], "an idle shard answers at once");
        assert!(!backlog.is_due(Moment(0), 7));
    }

    /// Guards against keys that are counted although the engine has only got one group of partitions.
    #[test]
    fn a_batch_includes_what_every_waiter_wants() {
        let mut backlog = ApplyBacklog::new(100);
        backlog.ask(1, ApplyScope::Group(2), "trimmer");
        backlog.ask(2, ApplyScope::All, "counter");
        let asked_for = [0, 1, 2].map(|durable| backlog.asked_for(durable));
        assert_eq!(asked_for, [None, Some(ApplyScope::Group(2)), Some(ApplyScope::All)]);
        assert_eq!(backlog.handed_over(false, Moment(0), 1), ["trimmer"]);
    }

    /// Guards against memory that fills because the engine is slower than the clients.
    #[test]
    fn an_engine_that_cannot_keep_up_is_noticed() {
        let mut backlog = ApplyBacklog::<()>::new(100);
        backlog.count(0, 799, Moment(0));
        assert!(!backlog.is_overloaded());
        backlog.count(799, 800, Moment(0));
        assert!(backlog.is_overloaded());
    }
}
