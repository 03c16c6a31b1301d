//! P84 (cursors know their history): tells a position of this log from the same position of a log that was lost.
//!
//! A primary gives out each position together with its [`BootId`]. If the primary before it had another one, the first entry of its
//! term writes a record with both. So the log after a position, which a watcher needs anyway, names all primaries that can have
//! given out that position.

use crate::partition_data::PartitionData;
use crate::state::{State, StateDamaged};
use bytes::Bytes;
use types::{Batch, BootId, Change, Entry, KeyRange, RecordKey, RecordKind, Seq};

const KEY: RecordKey = RecordKey { kind: RecordKind::Boot, name: Bytes::new() };

/// The value of the record.
struct Succession {
    previous: BootId,
    next: BootId,
}

impl Succession {
    fn encode(&self) -> Bytes {
        [self.previous.0.to_be_bytes(), self.next.0.to_be_bytes()].concat().into()
    }

    fn decode(value: &[u8]) -> Option<Succession> {
        let both = u64::from_be_bytes(value.try_into().ok()?);
        Some(Succession { previous: BootId((both >> 32) as u32), next: BootId(both as u32) })
    }

    fn in_entry(entry: &Entry) -> Option<Succession> {
        let batch = Batch::decode(&entry.payload).expect("an entry is decoded before it is appended");
        Succession::decode(batch.changes.iter().find(|change| change.key == KEY)?.value.as_ref()?)
    }
}

/// The first entry of a term that is about to begin. Sets the boot ID of that term.
pub(crate) fn first_entry(
    data: &mut PartitionData,
    own: Option<BootId>,
    state: &dyn State,
) -> Result<Batch, StateDamaged> {
    let previous = match data.newest(&KEY, state)?.0 {
        Some(record) => Succession::decode(&record.value).ok_or(StateDamaged)?.next,
        None => BootId::UNRECORDED,
    };
    data.boot = own.unwrap_or(previous);
    let change = || Change { key: KEY, value: Some(Succession { previous, next: data.boot }.encode()) };
    Ok(Batch { changes: Vec::from_iter((data.boot != previous).then(change)), ..Batch::default() })
}

/// Whether a primary with this data knows that its log up to `position` is the one that the primary with this boot ID had.
pub(crate) fn continues(data: &PartitionData, position: Seq, boot: BootId) -> bool {
    // The history keeps the entries with such a record, whichever keys it drops.
    let no_keys = KeyRange::default().before(Bytes::new());
    let entries = data.log.following(position, data.committed, &no_keys);
    let Some(entries) = entries.ok().filter(|_| position <= data.committed) else { return false };
    let mut term = None;
    let first_entries = entries.filter(|entry| term.replace(entry.id.term) != Some(entry.id.term));
    let mut earlier = first_entries.filter_map(Succession::in_entry).map(|succession| succession.previous);
    boot == BootId::UNKNOWN || boot == data.boot || earlier.any(|earlier| earlier == boot)
}
