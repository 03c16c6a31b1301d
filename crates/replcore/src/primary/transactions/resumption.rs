//! P59 (known cures): a transaction continues as soon as its messages can arrive again, without waiting for a timer.
//!
//! | News | What the primary does |
//! | --- | --- |
//! | Another partition has a new primary. | It repeats its last message of each attempt to that partition. |
//! | A stream to a peer is new. | It does the same for all partitions. |
//! | It has begun to serve. | It asks about inherited locks, tells inherited decisions, and handles the messages that came early. |
//! | It leads the next term too. | It carries over the messages that it has not answered. |
//!
//! The timers remain for losses that no news reveals.

use crate::local_replica::LocalReplica;
use crate::primary::Primary;
use crate::state::{State, StateDamaged};
use crate::transaction_message::{TransactionBody, TransactionMessage};
use types::{AttemptId, PartitionId, Seq};

impl Primary {
    /// Continues the transactions of earlier terms, once this primary serves.
    pub(crate) fn resume_transactions(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
    ) -> Result<(), StateDamaged> {
        if !self.is_serving || std::mem::replace(&mut self.transactions.is_resumed, true) {
            return Ok(());
        }
        self.repeat_transactions(local, |_| true);
        for message in local.early_messages.take() {
            self.on_transaction_message(local, state, message)?;
        }
        Ok(())
    }

    /// Repeats the messages that the chosen partitions may have missed.
    pub(crate) fn repeat_transactions(&mut self, local: &mut LocalReplica, is_chosen: impl Fn(PartitionId) -> bool) {
        if !self.is_serving {
            return;
        }
        let committed = local.data.committed;
        for ((partition, id), (body, _)) in &self.transactions.final_messages {
            if is_chosen(*partition) {
                local.send_to_partition(*partition, *id, body.clone());
            }
        }
        // P26 (the decision): only a committed decision is told.
        for (id, decided) in self.transactions.decided.iter().filter(|(_, it)| it.seq <= committed) {
            for (partition, prepared) in decided.unfinished.iter().filter(|(partition, _)| is_chosen(**partition)) {
                let body = TransactionBody::Commit { prepared: *prepared, succeeded: decided.succeeded };
                local.send_to_partition(*partition, *id, body);
            }
        }
        for (counter, attempt) in &self.transactions.attempts {
            for (partition, participant) in attempt.silent().filter(|(partition, _)| is_chosen(*partition)) {
                let body = TransactionBody::Prepare { age: attempt.age(), part: participant.part.clone() };
                local.send_to_partition(partition, self.own_attempt(local, *counter), body);
            }
        }
        // P25 (prepare and vote): only a committed vote is sent.
        for (id, it) in self.transactions.prepared.iter().filter(|(id, it)| it.seq <= committed && is_chosen(id.home)) {
            // The home treats a vote for an attempt that has ended as a question about it.
            let body = match &it.result {
                Some(result) => TransactionBody::Yes { prepared: it.seq, result: Box::new(result.clone()) },
                None => TransactionBody::Ask { prepared: it.seq },
            };
            local.send_to_partition(id.home, *id, body);
        }
    }

    /// This term ends. If this node leads the next one too, that term gets the messages that this one has not answered.
    ///
    /// A sender that has learned of the next term before this node takes them for delivered, and won't repeat them.
    pub(crate) fn carry_over_transactions(&self, local: &mut LocalReplica) {
        if local.configuration.as_ref().is_none_or(|it| it.term <= self.term || it.primary() != Some(local.node_id)) {
            return;
        }
        let mut unanswered = Vec::new();
        for (attempt, age, part) in self.transactions.unanswered_prepares() {
            unanswered.push((attempt, attempt.home, TransactionBody::Prepare { age, part: Box::new(part.clone()) }));
        }
        // A vote becomes a question. It needs no record's number, because the next term tells inherited decisions unasked.
        let question = |attempt, from: &PartitionId| (attempt, *from, TransactionBody::Ask { prepared: Seq(0) });
        for (counter, attempt) in &self.transactions.attempts {
            let id = self.own_attempt(local, *counter);
            unanswered.extend(attempt.participants.keys().map(|from| question(id, from)));
        }
        for (id, decided) in self.transactions.decided.iter().filter(|(_, it)| it.seq > local.data.committed) {
            unanswered.extend(decided.unfinished.keys().chain(&decided.unchanged).map(|from| question(*id, from)));
        }
        for (attempt, from, body) in unanswered {
            local.early_messages.keep(TransactionMessage { attempt, from, body }, &local.settings);
        }
    }

    /// Sends this partition's last message about an attempt, after which it has no other trace of the attempt.
    ///
    /// The receiver may have a new primary that this node's view does not name yet. The message then goes to the old
    /// primary. So it is kept until the receiver's timer would ask again.
    pub(crate) fn send_final(
        &mut self,
        local: &mut LocalReplica,
        to: PartitionId,
        id: AttemptId,
        body: TransactionBody,
    ) {
        if self.transactions.final_messages.len() < local.settings.reads_waiting_max {
            self.transactions.final_messages.insert((to, id), (body.clone(), 0));
        }
        local.send_to_partition(to, id, body);
    }

    pub(super) fn tick_final_messages(&mut self, local: &LocalReplica) {
        self.transactions.final_messages.retain(|_, (_, ticks)| {
            *ticks += 1;
            *ticks < local.settings.resend_ticks
        });
    }
}
