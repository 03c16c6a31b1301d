//! P2 (durable before answered): an answer leaves only after everything that it promises is on disk.
//!
//! All effects of a replica leave through its outbox. Most leave at the end of the step. An answer to a primary waits
//! until everything that the replica has asked to persist so far is on disk.

use crate::answer::Answer;
use crate::effect::{Effect, PersistIndex, RequestHandle};
use crate::message::{Body, Message};
use crate::wal_record::PersistRecord;
use std::collections::VecDeque;
use std::hash::{Hash, Hasher};
use types::{NodeId, Seq, Term};

/// What happens when a record is on disk.
#[derive(Clone, Hash, Debug)]
enum Waiting {
    /// The log is on disk up to this entry.
    Log(Seq),
    /// The promise of this node's own takeover is on disk.
    OwnPromise(Term),
    /// The effect may leave.
    Effect(Effect),
}

/// The effects of a replica, and the records that it has asked to persist.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outbox {
    /// The effects of the current step. Empty between steps.
    effects: Vec<Effect>,
    /// The number of records that the replica has asked to persist, and how many of them are on disk.
    asked: PersistIndex,
    persisted: PersistIndex,
    /// What waits for a record, in order.
    waiting: VecDeque<(PersistIndex, Waiting)>,
    /// The log, as it is now, is on disk up to here.
    durable: Seq,
}

impl Hash for Outbox {
    /// Records are counted back from the last one: how many there were before has no influence on the behaviour.
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Outbox { effects: _, asked, persisted, waiting, durable } = self;
        (asked.0 - persisted.0, durable, waiting.len()).hash(hasher);
        for (index, waiting) in waiting {
            (asked.0 - index.0, waiting).hash(hasher);
        }
    }
}

impl Outbox {
    /// The outbox of a replica whose log was read back from the disk, up to `durable`.
    pub(crate) fn new(durable: Seq) -> Outbox {
        Outbox { durable, ..Outbox::default() }
    }

    /// Exchanges the effects with the driver's buffer: at the start of a step to use its memory, at the end to return
    /// it.
    pub(crate) fn swap_effects(&mut self, effects: &mut Vec<Effect>) {
        std::mem::swap(&mut self.effects, effects);
    }

    pub(crate) fn push(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    pub(crate) fn send(&mut self, to: NodeId, term: Term, body: Body) {
        self.push(Effect::Send { to, message: Message { term, body } });
    }

    pub(crate) fn reply(&mut self, handle: RequestHandle, answer: Answer) {
        self.push(Effect::Reply { handle, answer });
    }

    pub(crate) fn persist(&mut self, record: PersistRecord) {
        self.asked = PersistIndex(self.asked.0 + 1);
        if let PersistRecord::Append { entries, .. } = &record
            && let Some(last) = entries.last()
        {
            self.log_is_durable_when_persisted(last.id.seq);
        }
        self.push(Effect::Persist { index: self.asked, record });
    }

    // ------------------------------------------------------------------------------------------ after the disk

    fn is_persisted(&self) -> bool {
        self.persisted >= self.asked
    }

    /// Sends the message once everything that the replica has asked to persist so far is on disk.
    pub(crate) fn send_when_persisted(&mut self, to: NodeId, term: Term, body: Body) {
        self.push_when_persisted(Effect::Send { to, message: Message { term, body } });
    }

    /// The effect leaves once everything that the replica has asked to persist so far is on disk. Such effects keep
    /// their order.
    pub(crate) fn push_when_persisted(&mut self, effect: Effect) {
        if self.is_persisted() {
            self.push(effect);
        } else {
            self.waiting.push_back((self.asked, Waiting::Effect(effect)));
        }
    }

    /// The log counts as durable up to `seq` once everything that the replica has asked to persist so far is on disk.
    pub(crate) fn log_is_durable_when_persisted(&mut self, seq: Seq) {
        self.waiting.push_back((self.asked, Waiting::Log(seq)));
    }

    /// Whether the promise of an own takeover is on disk. If not, [`Outbox::release`] will return its term.
    pub(crate) fn is_own_promise_persisted(&mut self, term: Term) -> bool {
        if !self.is_persisted() {
            self.waiting.push_back((self.asked, Waiting::OwnPromise(term)));
        }
        self.is_persisted()
    }

    /// Records up to `through` are on disk. Call [`Outbox::release`] next.
    pub(crate) fn on_persisted(&mut self, through: PersistIndex) {
        self.persisted = self.persisted.max(through.min(self.asked));
    }

    /// Releases what waits for records that are now on disk. Returns at each promise of an own takeover, to be called
    /// again.
    pub(crate) fn release(&mut self) -> Option<Term> {
        let persisted = self.persisted;
        while let Some((_, waiting)) = self.waiting.pop_front_if(|(index, _)| *index <= persisted) {
            match waiting {
                Waiting::Log(seq) => self.durable = self.durable.max(seq),
                Waiting::OwnPromise(term) => return Some(term),
                Waiting::Effect(effect) => {
                    let next = self.waiting.front().filter(|(index, _)| *index <= persisted);
                    if !next.is_some_and(|(_, next)| supersedes(next, &effect)) {
                        self.push(effect);
                    }
                }
            }
        }
        None
    }

    /// The log is on disk up to this entry.
    pub(crate) fn durable(&self) -> Seq {
        self.durable
    }

    /// The log now ends at `end`, whatever records of it are still being written.
    pub(crate) fn truncate_log(&mut self, end: Seq) {
        self.durable = self.durable.min(end);
        for (_, waiting) in &mut self.waiting {
            if let Waiting::Log(seq) = waiting {
                *seq = (*seq).min(end);
            }
        }
    }

    /// Drops the messages that wait: the log that they are about no longer exists.
    pub(crate) fn drop_messages(&mut self) {
        self.waiting.retain(|(_, waiting)| {
            !matches!(
                waiting,
                Waiting::Effect(Effect::Send { .. } | Effect::PassOn { .. } | Effect::SendToPartition { .. })
            )
        });
    }
}

/// Whether `next`, which is released right after `effect`, says everything that `effect` says.
fn supersedes(next: &Waiting, effect: &Effect) -> bool {
    let Waiting::Effect(Effect::Send { to: next_to, message: next }) = next else { return false };
    let Effect::Send { to, message } = effect else { return false };
    match (&next.body, &message.body) {
        (Body::Appended { seq: next_seq }, Body::Appended { seq }) => {
            next_to == to && next.term == message.term && next_seq >= seq
        }
        _ => false,
    }
}
