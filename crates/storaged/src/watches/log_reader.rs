//! Reads logs as clients see them: with their versions, and with what is left of each TTL by the agreed time.

use replcore::{ChangesError, CommittedChanges, Replica, VersionOffset};
use types::{KeyRange, Seq};

/// The most bytes of a log that are read at a time.
const READ_BYTES: usize = 256 << 10;

#[derive(Clone, Copy)]
pub struct LogReader<'a> {
    pub agreed_ms: &'a dyn Fn() -> u64,
    pub offset: VersionOffset,
}

impl LogReader<'_> {
    /// The next piece of the replica's log, with all changes in the range.
    pub(super) fn read(
        self,
        replica: &Replica,
        after: Seq,
        range: &KeyRange,
    ) -> Result<CommittedChanges, ChangesError> {
        let mut piece = self.offset.committed_after(replica, after, range, READ_BYTES)?;
        for lifetime in piece.changes.iter_mut().filter_map(|change| change.lifetime.as_mut()) {
            *lifetime = lifetime.left_at((self.agreed_ms)());
        }
        Ok(piece)
    }
}
