//! Cuts a snapshot into chunks for another member, and puts it together from the chunks that the leader sends.

use super::group_types::{Snapshot, Vote};
use super::messages::{ChunkError, SnapshotChunk, SnapshotLabel};

const CHUNK_BYTES: usize = 1 << 20;
/// Twice the size of all leases and claims on locks that there can be, with the longest names.
const SNAPSHOT_BYTES_MAX: usize = 512 << 20;

/// The chunks that the leader with this vote sends, in their order.
pub(super) fn chunks(vote: Vote, snapshot: Snapshot) -> impl Iterator<Item = SnapshotChunk> {
    let (label, data) = (SnapshotLabel::from(snapshot.meta), snapshot.snapshot);
    (0..data.len().max(1)).step_by(CHUNK_BYTES).map(move |start| {
        let end = data.len().min(start + CHUNK_BYTES);
        let (offset, is_last) = (start as u64, end == data.len());
        SnapshotChunk { vote, label: label.clone(), offset, data: data[start..end].to_vec(), is_last }
    })
}

/// The chunks that have arrived.
#[derive(Debug, Default)]
pub(super) struct SnapshotAssembly {
    snapshot_id: String,
    data: Vec<u8>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ChunkRefused {
    #[error("the chunk does not follow the last one")]
    Mismatch(ChunkError),
    #[error("the snapshot is invalid: {0}")]
    Invalid(String),
}

impl SnapshotAssembly {
    /// Adds a chunk. Returns the whole snapshot if this is its last chunk.
    pub(super) fn add(&mut self, chunk: SnapshotChunk) -> Result<Option<Snapshot>, ChunkRefused> {
        let SnapshotChunk { label, offset, data, is_last, .. } = chunk;
        if offset == 0 {
            *self = SnapshotAssembly { snapshot_id: label.id.clone(), data: Vec::new() };
        }
        if self.snapshot_id != label.id || self.data.len() as u64 != offset {
            let (expected, got) = ((label.id.clone(), 0), (label.id, offset));
            return Err(ChunkRefused::Mismatch(ChunkError::OutOfOrder { expected, got }));
        }
        if self.data.len() + data.len() > SNAPSHOT_BYTES_MAX {
            *self = SnapshotAssembly::default();
            return Err(ChunkRefused::Invalid(format!("it is longer than {SNAPSHOT_BYTES_MAX} bytes")));
        }
        self.data.extend(data);
        if !is_last {
            return Ok(None);
        }
        let data = std::mem::take(self).data;
        viewcore::Snapshot::decode(&data).map_err(|error| ChunkRefused::Invalid(error.to_string()))?;
        Ok(Some(Snapshot { meta: label.into(), snapshot: data }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::group_types::Meta;

    fn chunk(id: &str, offset: u64, data: &[u8], is_last: bool) -> SnapshotChunk {
        let label = SnapshotLabel { id: id.into(), ..Meta::default().into() };
        SnapshotChunk { vote: Vote::new_committed(1, 1), label, offset, data: data.to_vec(), is_last }
    }

    /// Guards against a chunk whose offset makes this member reserve memory up to there, and against mixing the chunks of two snapshots.
    #[test]
    fn chunks_must_follow_each_other() {
        let content = viewcore::Snapshot::default().encode().unwrap();
        let (first, second) = content.split_at(3);
        let mut assembly = SnapshotAssembly::default();
        assert!(assembly.add(chunk("a", 0, first, false)).unwrap().is_none());
        for wrong in [chunk("a", 1 << 40, second, false), chunk("a", 2, second, true), chunk("b", 3, second, true)] {
            assert!(matches!(assembly.add(wrong), Err(ChunkRefused::Mismatch(_))));
        }
        let snapshot = assembly.add(chunk("a", 3, second, true)).unwrap().unwrap();
        assert_eq!(snapshot.snapshot, content);
    }

    /// Guards against bytes that are lost or repeated between two chunks.
    #[test]
    fn a_long_snapshot_arrives_unchanged() {
        let mut long = viewcore::Snapshot::default();
        let keys = (0..CHUNK_BYTES as u64 / 5).map(|node| (types::NodeId(node), types::DirectoryKey(u64::MAX - node)));
        long.state.directory_keys = keys.collect();
        let content = long.encode().unwrap();
        let sent = Snapshot { meta: Meta::default(), snapshot: content.clone() };
        let mut assembly = SnapshotAssembly::default();
        let added = chunks(Vote::new_committed(1, 1), sent).map(|chunk| assembly.add(chunk).unwrap());
        let received: Vec<_> = added.map(|snapshot| snapshot.map(|snapshot| snapshot.snapshot == content)).collect();
        assert_eq!(received, [None, None, Some(true)]);
    }

    /// Guards against a malformed snapshot that ends the process when it is installed.
    #[test]
    fn a_malformed_snapshot_is_refused() {
        let refused = SnapshotAssembly::default().add(chunk("a", 0, &[1, 255, 255], true));
        assert!(matches!(refused, Err(ChunkRefused::Invalid(_))), "{refused:?}");
    }
}
