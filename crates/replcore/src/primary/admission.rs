//! The checks that the primary makes before it evaluates a write: a single write, a transaction at its home, or a participant's
//! part of one.
//!
//! ```text
//! overload ──► locked keys ──► fencing token ──► locked fence ──► expired keys ──► admitted
//! ```
//!
//! The callers differ only in how they answer, and in whether they may wait for a lock.

use super::Primary;
use super::expired_keys::Obstacle;
use super::fencing::FenceCheck;
use super::transactions::Conflict;
use crate::local_replica::LocalReplica;
use crate::state::{State, StateDamaged};
use bytes::Bytes;
use types::{Change, ErrorCode, Fence, FencingToken, Seq, TransactionPart};

pub(super) enum Admission {
    /// `new_fence` stores the write's fencing token, if that is the newest. It must be appended whatever becomes of the write.
    /// If the token is stored already, `fence_seen` is that entry. What the client learns is only protected once it is committed.
    Admitted { new_fence: Option<Change>, fence_seen: Seq },
    /// Nothing was done, and the client may try again.
    Refused(ErrorCode),
    /// A transaction holds a lock that the write needs.
    Locked(Conflict),
    /// The fencing token is outdated. That depends on the log up to `seen`, so the answer must wait until that is committed.
    Fenced { newest: FencingToken, seen: Seq },
}

impl Primary {
    /// Each key comes with whether the write may change it. If it is admitted, the deletion of its expired keys is appended.
    pub(super) fn admit_write<'a>(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
        keys: impl Iterator<Item = (&'a Bytes, bool)> + Clone,
        fence: Option<&Fence>,
    ) -> Result<Admission, StateDamaged> {
        if self.is_overloaded(local) {
            return Ok(Admission::Refused(ErrorCode::Overloaded));
        }
        // P22 (lock lifetime): the outcome of the lock's holder decides what this write is evaluated against.
        if let Some(conflict) = self.transactions.locks.conflict(keys.clone()) {
            return Ok(Admission::Locked(conflict));
        }
        let (new_fence, fence_seen) = match fence.map(|fence| self.check_fence(local, state, fence)).transpose()? {
            None => (None, Seq(0)),
            Some(FenceCheck::Current { seen }) => (None, seen),
            Some(FenceCheck::Newer(change)) => (Some(change), Seq(0)),
            Some(FenceCheck::Outdated { newest, seen }) => return Ok(Admission::Fenced { newest, seen }),
        };
        // Transactions with an older fencing token write first.
        if let Some(change) = &new_fence
            && let Some(conflict) = self.transactions.locks.fence_conflict(&change.key.name)
        {
            return Ok(Admission::Locked(conflict));
        }
        // P31 (expired keys).
        Ok(match self.delete_expired(local, state, keys.map(|(key, _)| key))? {
            None => Admission::Admitted { new_fence, fence_seen },
            Some(Obstacle::Locked(_, conflict)) => Admission::Locked(conflict),
            Some(Obstacle::TimeInDoubt) => Admission::Refused(ErrorCode::Unavailable),
        })
    }

    /// [`Primary::admit_write`] for this partition's part of a transaction.
    pub(super) fn admit_part(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
        part: &TransactionPart,
    ) -> Result<Admission, StateDamaged> {
        let keys = part.keys();
        self.admit_write(local, state, keys.iter().map(|(key, exclusive)| (*key, *exclusive)), part.fence.as_ref())
    }

    /// Whether more writes or reads are in progress than this primary may hold in memory.
    pub(super) fn is_overloaded(&self, local: &LocalReplica) -> bool {
        self.has_too_much_uncommitted(local)
            || self.reads.len() + self.transactions.waiting() >= local.settings.reads_waiting_max
    }

    pub(super) fn has_too_much_uncommitted(&self, local: &LocalReplica) -> bool {
        self.uncommitted_bytes > local.settings.uncommitted_bytes_max
    }
}
