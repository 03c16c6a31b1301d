//! Puts a snapshot together from the chunks that the leader sends.
//!
//! openraft could do this too. But it would write each chunk wherever the message says, and end the process if the
//! result is not a snapshot.

use super::group_types::GroupTypes;
use super::snapshot_store::SnapshotContent;
use openraft::error::{InstallSnapshotError, SnapshotMismatch};
use openraft::raft::InstallSnapshotRequest;
use openraft::{Snapshot, SnapshotSegmentId};
use std::io::Cursor;

/// Twice the size of all leases and claims on locks that there can be, with the longest names.
const SNAPSHOT_BYTES_MAX: usize = 512 << 20;

/// The chunks that have arrived.
#[derive(Debug, Default)]
pub(super) struct SnapshotAssembly {
    snapshot_id: String,
    data: Vec<u8>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ChunkRefused {
    /// The chunk does not follow the last one. The leader begins again.
    #[error(transparent)]
    Mismatch(InstallSnapshotError),
    #[error("the snapshot is invalid: {0}")]
    Invalid(String),
}

impl SnapshotAssembly {
    /// Adds a chunk. Returns the snapshot with the last one.
    pub(super) fn add(
        &mut self,
        request: InstallSnapshotRequest<GroupTypes>,
    ) -> Result<Option<Snapshot<GroupTypes>>, ChunkRefused> {
        let InstallSnapshotRequest { meta, offset, data, done, .. } = request;
        if offset == 0 {
            *self = SnapshotAssembly { snapshot_id: meta.snapshot_id.clone(), data: Vec::new() };
        }
        if self.snapshot_id != meta.snapshot_id || self.data.len() as u64 != offset {
            let segment = |offset| SnapshotSegmentId { id: meta.snapshot_id.clone(), offset };
            let mismatch = SnapshotMismatch { expect: segment(0), got: segment(offset) };
            return Err(ChunkRefused::Mismatch(InstallSnapshotError::SnapshotMismatch(mismatch)));
        }
        if self.data.len() + data.len() > SNAPSHOT_BYTES_MAX {
            *self = SnapshotAssembly::default();
            return Err(ChunkRefused::Invalid(format!("it is longer than {SNAPSHOT_BYTES_MAX} bytes")));
        }
        self.data.extend(data);
        if !done {
            return Ok(None);
        }
        let data = std::mem::take(self).data;
        SnapshotContent::decode(&data).map_err(|error| ChunkRefused::Invalid(error.to_string()))?;
        Ok(Some(Snapshot { meta, snapshot: Box::new(Cursor::new(data)) }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::codec;
    use openraft::Vote;

    fn chunk(id: &str, offset: u64, data: &[u8], done: bool) -> InstallSnapshotRequest<GroupTypes> {
        let meta = openraft::SnapshotMeta { snapshot_id: id.into(), ..Default::default() };
        InstallSnapshotRequest { vote: Vote::new_committed(1, 1), meta, offset, data: data.to_vec(), done }
    }

    /// Guards against a chunk whose offset makes this member reserve memory up to there, and against chunks of two
    /// snapshots in one.
    #[test]
    fn chunks_must_follow_each_other() {
        let content = codec::encode(&SnapshotContent::default()).unwrap();
        let (first, second) = content.split_at(3);
        let mut assembly = SnapshotAssembly::default();
        assert!(assembly.add(chunk("a", 0, first, false)).unwrap().is_none());
        for wrong in [chunk("a", 1 << 40, second, false), chunk("a", 2, second, true), chunk("b", 3, second, true)] {
            assert!(matches!(assembly.add(wrong), Err(ChunkRefused::Mismatch(_))));
        }
        let snapshot = assembly.add(chunk("a", 3, second, true)).unwrap().unwrap();
        assert_eq!(*snapshot.snapshot.get_ref(), content);
    }

    /// Guards against a malformed snapshot that ends the process when it is installed.
    #[test]
    fn a_malformed_snapshot_is_refused() {
        let refused = SnapshotAssembly::default().add(chunk("a", 0, &[1, 255, 255], true));
        assert!(matches!(refused, Err(ChunkRefused::Invalid(_))), "{refused:?}");
    }
}
