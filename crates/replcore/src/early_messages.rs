//! P59 (known cures): messages about transactions that reach a replica before it serves.
//!
//! Other partitions write to a new primary as soon as their view names it. It may still be taking over then, or may not
//! even have that view. If it dropped the messages, their transactions would wait until a timer repeats them.
//!
//! Safety does not depend on this file: any message may be delayed or lost.

use crate::settings::Settings;
use crate::transaction_message::{TransactionBody, TransactionMessage};
use std::collections::BTreeMap;
use types::{AttemptId, PartitionId};

/// The last message of each sender about each attempt.
#[derive(Clone, Hash, Debug, Default)]
pub(crate) struct EarlyMessages {
    /// Each with its age in ticks.
    messages: BTreeMap<(AttemptId, PartitionId), (TransactionBody, u32)>,
    bytes: usize,
}

impl EarlyMessages {
    /// Keeps the message, unless a serving primary would be overloaded by the messages that are kept.
    pub(crate) fn keep(&mut self, message: TransactionMessage, settings: &Settings) {
        let TransactionMessage { attempt, from, body } = message;
        self.bytes -= self.messages.remove(&(attempt, from)).map_or(0, |(replaced, _)| replaced.bytes());
        if self.messages.len() < settings.reads_waiting_max && self.bytes <= settings.uncommitted_bytes_max {
            self.bytes += body.bytes();
            self.messages.insert((attempt, from), (body, 0));
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Drops old messages. A sender that still waits for an answer repeats its message.
    pub(crate) fn on_tick(&mut self, settings: &Settings) {
        self.messages.retain(|_, (_, ticks)| {
            *ticks += 1;
            *ticks < settings.stuck_ticks
        });
        self.bytes = self.messages.values().map(|(body, _)| body.bytes()).sum();
    }

    /// Removes all messages. Requests for votes come last, because the other messages may release their keys.
    pub(crate) fn take(&mut self) -> Vec<TransactionMessage> {
        let kept = std::mem::take(self).messages.into_iter();
        let mut messages: Vec<_> =
            kept.map(|((attempt, from), (body, _))| TransactionMessage { attempt, from, body }).collect();
        messages.sort_by_key(|message| matches!(message.body, TransactionBody::Prepare { .. }));
        messages
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transaction_message::Age;
    use types::{RequestId, Stamp, Term, TransactionOperation, TransactionPart};

    fn prepare(counter: u64, value_bytes: usize) -> TransactionMessage {
        let put = TransactionOperation::Put { key: "k".into(), value: vec![0; value_bytes].into() };
        let part = Box::new(TransactionPart { then: vec![(0, put)], ..TransactionPart::default() });
        let age = Age { stamp: Stamp(1), request: RequestId { client: 1, counter } };
        let attempt = AttemptId { home: PartitionId(1), term: Term(2), counter };
        TransactionMessage { attempt, from: attempt.home, body: TransactionBody::Prepare { age, part } }
    }

    /// Guards against a replica that never serves, and fills its memory with messages.
    #[test]
    fn the_messages_are_limited_in_number_size_and_age() {
        let settings = Settings { reads_waiting_max: 3, uncommitted_bytes_max: 1_000, ..Settings::default() };
        let mut early = EarlyMessages::default();
        for (value_bytes, kept) in [(1, 3), (600, 2)] {
            (1..=10).for_each(|counter| early.keep(prepare(counter, value_bytes), &settings));
            assert_eq!(early.take().len(), kept);
        }
        early.keep(prepare(1, 2_000), &settings);
        (0..settings.stuck_ticks).for_each(|_| early.on_tick(&settings));
        early.keep(prepare(2, 1), &settings);
        assert_eq!(early.take(), [prepare(2, 1)]);
    }
}
