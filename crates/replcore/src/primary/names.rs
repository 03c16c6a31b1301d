//! P101 (index of names): the names of a partition's keys as of the last committed entry, in memory and in order.
//!
//! It is loaded page by page, while commits change it. A page shows the last committed entry too, so it never brings back a
//! deleted name.

use crate::partition_data::PartitionData;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::ops::Bound;
use types::{Batch, Page, RecordKind, Seq};

/// What a name takes in the index, in addition to its bytes.
const NAME_BYTES: usize = 72;
/// The index is loaded after so many pages that it would have saved. A single count is cheaper without it.
const WISHES_MIN: u32 = 4;
/// An index that nobody uses ends after so many [`Event::Age`](crate::Event::Age).
const UNUSED_PERIODS: u32 = 12;
/// After an index was too large, there is none for so many of them.
const RESTING_PERIODS: u32 = 60;

#[derive(Clone, Hash, Debug, Default)]
pub(super) struct Names {
    stage: Stage,
    names: BTreeSet<Bytes>,
    bytes: usize,
    /// The last entry whose changes it has.
    through: Seq,
    /// A page is being read. It must arrive before another loading begins, because all have the same handle.
    awaits_page: bool,
    /// A glance has found no index since the last wish. The node's own reads take no glances, so an index would not help them.
    was_missed: bool,
    periods_left: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Stage {
    Absent { wishes: u32 },
    Loading,
    Complete,
    Resting,
}

impl Default for Stage {
    fn default() -> Stage {
        Stage::Absent { wishes: 0 }
    }
}

impl Names {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn ages(&self) -> bool {
        matches!(self.stage, Stage::Loading | Stage::Complete | Stage::Resting)
    }

    /// The index would have saved a page. Returns whether to read its first page now.
    pub(super) fn wish(&mut self, committed: Seq) -> bool {
        let Stage::Absent { wishes } = &mut self.stage else { return false };
        *wishes = WISHES_MIN.min(*wishes + u32::from(std::mem::take(&mut self.was_missed)));
        let begins = *wishes == WISHES_MIN && !self.awaits_page;
        if begins {
            let (stage, periods_left) = (Stage::Loading, UNUSED_PERIODS);
            *self = Names { stage, through: committed, awaits_page: true, periods_left, ..Names::default() };
        }
        begins
    }

    /// Returns the name after which to read the next page, if there is one to read.
    pub(super) fn on_page(&mut self, page: Page, bytes_max: usize) -> Option<Bytes> {
        self.awaits_page = false;
        if self.stage != Stage::Loading {
            return None;
        }
        page.items.iter().for_each(|item| self.insert(&item.name));
        if self.bytes > bytes_max {
            self.give_up();
            return None;
        }
        self.awaits_page = page.resume.is_some();
        if !self.awaits_page {
            self.stage = Stage::Complete;
        }
        page.resume
    }

    /// More entries are committed.
    pub(super) fn on_commit(&mut self, data: &PartitionData, bytes_max: usize) {
        if !matches!(self.stage, Stage::Loading | Stage::Complete) {
            return;
        }
        for entry in data.log.range(self.through.next(), data.committed, usize::MAX) {
            let batch = Batch::decode(&entry.payload).expect("an entry is decoded before it is appended");
            for change in batch.changes.iter().filter(|change| change.key.kind == RecordKind::User) {
                if change.value.is_some() {
                    self.insert(&change.key.name);
                } else if self.names.remove(&change.key.name) {
                    self.bytes -= NAME_BYTES + change.key.name.len();
                }
            }
        }
        self.through = data.committed;
        if self.bytes > bytes_max {
            self.give_up();
        }
    }

    fn insert(&mut self, name: &Bytes) {
        if !self.names.contains(name) {
            // A copy: the name may share the memory of a whole entry.
            self.names.insert(Bytes::copy_from_slice(name));
            self.bytes += NAME_BYTES + name.len();
        }
    }

    /// The names from `least` on and before `beyond`. `None` if the index is not complete.
    pub(super) fn between<'a>(
        &'a mut self,
        (least, beyond): &'a (Bytes, Option<Bytes>),
    ) -> Option<impl Iterator<Item = &'a Bytes>> {
        if self.stage != Stage::Complete {
            self.was_missed = true;
            return None;
        }
        self.periods_left = UNUSED_PERIODS;
        let following = self.names.range::<Bytes, _>((Bound::Included(least), Bound::Unbounded));
        Some(following.take_while(move |name| beyond.as_ref().is_none_or(|beyond| *name < beyond)))
    }

    pub(super) fn give_up(&mut self) {
        let (stage, periods_left) = (Stage::Resting, RESTING_PERIODS);
        *self = Names { stage, periods_left, awaits_page: self.awaits_page, ..Names::default() };
    }

    pub(super) fn age(&mut self) {
        self.periods_left = self.periods_left.saturating_sub(1);
        if self.periods_left == 0 {
            *self = Names { awaits_page: self.awaits_page, ..Names::default() };
        }
    }
}
