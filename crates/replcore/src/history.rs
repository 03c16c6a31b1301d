//! P98 (history for watches): the trimmed entries that stay in memory. The protocol does not use them.
//!
//! When they outgrow their memory, the newest stay as they are, and the others are thinned:
//!
//! ```text
//!  gone │ thinned: 1/8 for entries, 1/8 for names │ whole: 3/4 │ the log
//!       ▲                                                      ▲
//!       floor                                                  trim point
//! ```
//!
//! Each key keeps a small share of the thinned part, for its latest changes. So large and overwritten values go first. Of a change that
//! goes, the key's name stays. A reader of other keys can still pass.

use bytes::Bytes;
use rustc_hash::FxHashMap;
use std::collections::{BTreeMap, VecDeque};
use types::{Batch, Entry, KeyRange, RecordKind, Seq};

/// Memory that an entry needs in addition to its payload: its place in a queue, and the allocation's own overhead.
pub(crate) const ENTRY_BYTES: usize = 112;
/// The same for a name.
const NAME_BYTES: usize = 80;
/// The thinned entries, and the names, each get the memory divided by this.
const PART_DIVISOR: usize = 8;
/// A key gets the memory of the thinned entries divided by this.
const KEY_DIVISOR: usize = 32;

#[derive(Clone, Hash, Debug)]
pub(crate) struct History {
    /// Each later change of a client's key is in `entries` or in `dropped`.
    floor: Seq,
    /// In the order of the log, with gaps.
    entries: VecDeque<Entry>,
    entry_bytes: usize,
    /// For each key with a change that is not among the entries: the last such change.
    dropped: BTreeMap<Bytes, Seq>,
    name_bytes: usize,
    /// The greatest of those.
    last_dropped: Seq,
}

fn bytes_of(entry: &Entry) -> usize {
    entry.payload.len() + ENTRY_BYTES
}

impl History {
    /// It has nothing up to this entry.
    pub(crate) fn after(floor: Seq) -> History {
        History {
            floor,
            entries: VecDeque::new(),
            entry_bytes: 0,
            dropped: BTreeMap::new(),
            name_bytes: 0,
            last_dropped: Seq(0),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.entry_bytes + self.name_bytes
    }

    pub(crate) fn push(&mut self, entry: Entry) {
        self.entry_bytes += bytes_of(&entry);
        self.entries.push_back(entry);
    }

    /// The entries that follow `after`, with all that change the range.
    ///
    /// # Errors
    /// If a change of the range may be gone. From the entry that it returns on, none is.
    pub(crate) fn following(&self, after: Seq, range: &KeyRange) -> Result<impl Iterator<Item = &Entry>, Seq> {
        let mut lost = self.floor;
        if after < self.last_dropped {
            let (least, beyond) = range.bounds();
            let within =
                self.dropped.range(least..).take_while(|(key, _)| beyond.as_ref().is_none_or(|beyond| *key < beyond));
            lost = within.filter(|(key, _)| range.contains(key)).map(|(_, seq)| *seq).fold(lost, Seq::max);
        }
        if after < lost {
            return Err(lost.next());
        }
        Ok(self.entries.range(self.entries.partition_point(|entry| entry.id.seq <= after)..))
    }

    /// Gives up what doesn't fit. It decodes only about as many entries as it keeps, unless they rewrite few keys.
    pub(crate) fn shrink_to(&mut self, bytes_max: usize) {
        if self.bytes() <= bytes_max {
            return;
        }
        let part_bytes = bytes_max / PART_DIVISOR;
        let mut older = std::mem::take(&mut self.entries);
        self.entry_bytes = 0;
        while let Some(entry) =
            older.pop_back_if(|entry| self.entry_bytes + bytes_of(entry) <= bytes_max - 2 * part_bytes)
        {
            self.push_older(entry);
        }
        self.thin(older, part_bytes);
        self.limit_names(part_bytes);
    }

    fn push_older(&mut self, entry: Entry) {
        self.entry_bytes += bytes_of(&entry);
        self.entries.push_front(entry);
    }

    /// Keeps some of these entries, and the names of the others. Each of the two may take `part_bytes`.
    fn thin(&mut self, older: VecDeque<Entry>, part_bytes: usize) {
        let mut used_by_key = FxHashMap::<Bytes, usize>::default();
        let (mut room, mut new_name_bytes) = (part_bytes, 0);
        for entry in older.into_iter().rev() {
            let (seq, bytes) = (entry.id.seq, bytes_of(&entry));
            let changes = Batch::decode(&entry.payload).expect("an entry is decoded before it is appended").changes;
            let keys =
                || changes.iter().filter(|change| change.key.kind == RecordKind::User).map(|change| &change.key.name);
            // P84 (cursors know their history): no position before such an entry can be checked without it.
            let is_needed = changes.iter().any(|change| change.key.kind == RecordKind::Boot);
            let mut is_within_share = false;
            for key in keys() {
                let used = used_by_key.entry(key.clone()).or_default();
                *used += bytes;
                is_within_share |= *used <= part_bytes / KEY_DIVISOR;
            }
            if (is_needed || is_within_share) && bytes <= room {
                room -= bytes;
                // A copy, because the payload may keep the whole message that it arrived in.
                self.push_older(Entry { id: entry.id, payload: Bytes::copy_from_slice(&entry.payload) });
                continue;
            }
            new_name_bytes += keys().map(|key| self.note_dropped(key, seq)).sum::<usize>();
            if is_needed || new_name_bytes > part_bytes {
                self.floor = self.floor.max(seq);
                return;
            }
        }
    }

    /// Returns the memory that this has taken.
    fn note_dropped(&mut self, key: &Bytes, seq: Seq) -> usize {
        self.last_dropped = self.last_dropped.max(seq);
        if let Some(last) = self.dropped.get_mut(key) {
            *last = seq.max(*last);
            return 0;
        }
        self.dropped.insert(Bytes::copy_from_slice(key), seq);
        self.name_bytes += NAME_BYTES + key.len();
        NAME_BYTES + key.len()
    }

    /// Raises the floor until the names fit, and drops what is below it.
    fn limit_names(&mut self, bytes_max: usize) {
        let mut sizes: Vec<(Seq, usize)> =
            self.dropped.iter().map(|(key, seq)| (*seq, NAME_BYTES + key.len())).collect();
        sizes.sort_unstable();
        for (seq, bytes) in sizes {
            if seq > self.floor && self.name_bytes <= bytes_max {
                break;
            }
            (self.floor, self.name_bytes) = (self.floor.max(seq), self.name_bytes - bytes);
        }
        self.dropped.retain(|_, seq| *seq > self.floor);
        while let Some(entry) = self.entries.pop_front_if(|entry| entry.id.seq <= self.floor) {
            self.entry_bytes -= bytes_of(&entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{Change, EntryId, RecordKey, Term};

    fn entry(seq: u64, keys: &[String], value_bytes: usize) -> Entry {
        let change = |key: &String| Change {
            key: RecordKey::user(key.clone().into()),
            value: Some(vec![0; value_bytes].into()),
        };
        let mut batch = Batch { changes: keys.iter().map(change).collect(), ..Batch::default() };
        Entry { id: EntryId { term: Term(1), seq: Seq(seq) }, payload: batch.encode_shared() }
    }

    fn seqs(history: &History, after: u64, prefix: &str) -> Option<Vec<u64>> {
        let range = KeyRange::of_prefix(prefix.to_owned().into());
        let entries = history.following(Seq(after), &range).ok()?;
        Some(entries.map(|entry| entry.id.seq.0).collect())
    }

    /// Guards against a neighbour that erases the changes of a quiet key, with large values or with many small ones.
    #[test]
    fn a_busy_key_leaves_the_others_their_changes() {
        for value_bytes in [10, 100_000] {
            let mut history = History::after(Seq(0));
            for seq in 1..=30_000 / (1 + value_bytes as u64 / 1000) {
                let is_quiet = seq <= 3;
                history.push(entry(
                    seq,
                    &[if is_quiet { "order/1" } else { "thumbnail" }.into()],
                    if is_quiet { 10 } else { value_bytes },
                ));
                if seq % 97 == 0 {
                    history.shrink_to(1 << 20);
                }
            }
            assert_eq!(seqs(&history, 0, "order/").unwrap()[..3], [1, 2, 3]);
            assert_eq!(seqs(&history, 0, "thumb"), None);
        }
    }

    /// Guards against a reader that passes a change which is gone, against memory beyond the limit, and against a reader of all keys
    /// that loses the newest changes to old ones.
    #[test]
    fn a_reader_gets_all_its_changes_or_is_refused() {
        let mut random = 1_u64;
        let mut below = |bound: u64| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (random >> 33) % bound
        };
        let (mut history, mut all, mut passed_gaps) = (History::after(Seq(0)), Vec::new(), 0);
        for seq in 1..=3_000 {
            let keys = Vec::from_iter((0..below(3)).map(|_| format!("{}/{}", below(40).saturating_sub(34), below(9))));
            history.push(entry(seq, &keys, [1, 1, 300, 2_000][below(4) as usize]));
            all.push(keys);
            let bytes_max = 80_000 + below(40_000) as usize;
            history.shrink_to(bytes_max);
            assert!(history.bytes() <= bytes_max);
            assert_eq!(history.name_bytes, history.dropped.keys().map(|key| NAME_BYTES + key.len()).sum::<usize>());
            assert!(seqs(&history, seq.saturating_sub(14), "").is_some());
            let (after, prefix) = (seq.saturating_sub(below(400)), format!("{}/{}", below(6), below(9)));
            let Some(kept) = seqs(&history, after, &prefix) else { continue };
            let needed = (after + 1..=seq).filter(|seq| all[*seq as usize - 1].contains(&prefix));
            assert!(needed.into_iter().all(|seq| kept.contains(&seq)), "{prefix} after {after}");
            passed_gaps += usize::from((kept.len() as u64) < seq - after);
        }
        assert!(passed_gaps > 300, "{passed_gaps}");
    }
}
