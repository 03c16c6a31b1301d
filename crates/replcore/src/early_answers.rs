//! P103 (early answers): with three replicas, the follower that has forwarded a write knows of its commit before the primary does.
//!
//! ```text
//! client ── put ──► follower ──── put ────► primary
//!                            ◄── Append ─── append
//!                      fsync                fsync
//!                            ◄── Early ──── "done", if you have voted for entry 7 in term 4
//! client ◄─ done ──          ── Appended ─► committed
//! ```
//!
//! The two are a majority, and both have stored the entry while their promise was its term. That is the condition of P9 (commit by
//! majority). Only the observer differs. This file has the follower's half, and `primary/early_answers.rs` the primary's.
//!
//! The follower keeps nothing. If it can't confirm an early answer, it drops it, and the ordinary answer follows.

use crate::effect::Effect;
use crate::local_replica::LocalReplica;
use crate::message::Early;
use types::EntryId;

impl LocalReplica {
    /// The primary of the entry's term has it on disk.
    pub(crate) fn on_early(&mut self, entry: EntryId, content: Early) {
        // Having the entry is not enough. Under a later promise, this replica may have fetched it after its seal.
        let has_voted = self.promised == entry.term && self.data.log.contains(entry);
        if !has_voted {
            return;
        }
        let effect = match content {
            Early::Answer(ticket, answer) => Effect::PassOn { ticket, seq: entry.seq, answer },
            Early::Vote(message) => Effect::SendToPartition { partition: message.attempt.home, message },
        };
        // P2 (durable before answered).
        if entry.seq <= self.outbox.durable() {
            self.outbox.push(effect);
        } else {
            self.outbox.push_when_persisted(effect);
        }
    }
}
