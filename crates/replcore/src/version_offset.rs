//! P34 (versions after a restore): clients see the seqs of the log plus an offset, as versions and as positions of watches.
//!
//! Replicas, their messages and their disks know only seqs. A driver translates where requests enter and answers leave.

use crate::answer::{Answer, KeyVersion};
use crate::committed_changes::{ChangesError, CommittedChanges};
use crate::replica::Replica;
use types::{BootId, Condition, KeyRange, OperationResult, Seq, Transaction, TransactionOperation};

/// The same for all partitions of a cluster. It is 0 unless a backup was restored there.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct VersionOffset(pub u64);

impl VersionOffset {
    /// The number that clients see for a seq.
    pub fn shown(self, seq: Seq) -> Seq {
        Seq(seq.0 + self.0)
    }

    /// Translates a client's condition. A version of an earlier cluster becomes 0, which no key has.
    pub fn take_condition(self, condition: &mut Condition) {
        if let Condition::Version(version) = condition {
            version.0 = version.0.saturating_sub(self.0);
        }
    }

    /// Translates the position at which a client has read a range. One of an earlier cluster becomes one that no log reaches.
    pub fn take_position(self, at: Seq) -> Seq {
        Seq(at.0.checked_sub(self.0).unwrap_or(u64::MAX))
    }

    /// Translates all conditions of a client's transaction.
    pub fn take_transaction(self, transaction: &mut Transaction) {
        let Transaction { conditions, then, otherwise, .. } = transaction;
        conditions.iter_mut().for_each(|(_, condition)| self.take_condition(condition));
        for step in then.iter_mut().chain(otherwise) {
            if let TransactionOperation::Edit { condition, .. } = step {
                self.take_condition(condition);
            }
        }
    }

    /// Translates an answer for its client.
    pub fn show(self, answer: &mut Answer) {
        let show = |seq: &mut Seq| *seq = self.shown(*seq);
        match answer {
            Answer::Written { outcome, .. } => show(&mut outcome.version),
            Answer::Transacted { outcome, .. } => outcome.results.iter_mut().filter_map(version_in).for_each(show),
            Answer::Keys(keys) => keys.iter_mut().for_each(|key| match key {
                KeyVersion::Found(record) => show(&mut record.seq),
                KeyVersion::Absent { since } => since.iter_mut().for_each(show),
            }),
            Answer::Found(record) => show(&mut record.seq),
            Answer::Page(page) => page.items.iter_mut().map(|item| &mut item.seq).chain([&mut page.at]).for_each(show),
            Answer::ConditionFailed { version } => version.iter_mut().for_each(show),
            // Its pages were translated one by one.
            Answer::RangeParts(_) => {}
            Answer::NotFound
            | Answer::Fenced { .. }
            | Answer::LeaseEnded(_)
            | Answer::Cancelled(_)
            | Answer::ReusedId
            | Answer::Error(_) => {}
        }
    }

    /// [`Replica::committed_after`] in the numbers of clients. A position of an earlier cluster counts as compacted.
    ///
    /// # Errors
    /// As there.
    pub fn committed_after(
        self,
        replica: &Replica,
        after: Seq,
        range: &KeyRange,
        bytes_max: usize,
    ) -> Result<CommittedChanges, ChangesError> {
        let after = after.0.checked_sub(self.0).ok_or(ChangesError::Compacted(self.shown(Seq(1))))?;
        let mut fed = replica.committed_after(Seq(after), range, bytes_max).map_err(|error| match error {
            ChangesError::Compacted(oldest) => ChangesError::Compacted(self.shown(oldest)),
            ChangesError::Beyond(end) => ChangesError::Beyond(self.shown(end)),
            ChangesError::Refused(_) | ChangesError::Diverged(_) => error,
        })?;
        fed.changes.iter_mut().for_each(|change| change.seq = self.shown(change.seq));
        Ok(CommittedChanges { through: self.shown(fed.through), ..fed })
    }

    /// [`Replica::continues`] in the numbers of clients.
    pub fn continues(self, replica: &Replica, position: Seq, boot: BootId) -> bool {
        replica.continues(self.take_position(position), boot)
    }

    /// [`Replica::serves_through`] in the numbers of clients.
    pub fn serves_through(self, replica: &Replica) -> Option<Seq> {
        replica.serves_through().map(|seq| self.shown(seq))
    }
}

fn version_in(result: &mut OperationResult) -> Option<&mut Seq> {
    use OperationResult::{Deleted, Edited, Found, Inspected, NotFound, Put, Refused, Skipped};
    match result {
        Put { version, .. } => version.as_mut(),
        Found(record) => Some(&mut record.seq),
        Deleted { .. } | NotFound | Edited { .. } | Skipped | Refused(_) | Inspected { .. } => None,
    }
}
