//! The IDs of events: where a watch can continue, at any node.
//!
//! An ID is the beginning of the cluster's ID, the first watched partition, and how far the watch is in this partition and in
//! each one after it: `0000abcd-0-1f.3.0.7`, all in hexadecimal.

use client::{Cursor, WatchTarget};
use std::fmt::Write;
use types::{ClusterId, PartitionId, Seq, View};

/// The partitions of a watch: one for a single key or a hash tag, otherwise all.
#[derive(Clone, Copy, Debug)]
pub(super) struct Watched {
    pub(super) cluster: ClusterId,
    pub(super) first: PartitionId,
    pub(super) count: u32,
    /// How many an ID of version 0.6 has, which watched all partitions for a hash tag.
    pub(super) count_before: u32,
}

impl Watched {
    pub(super) fn of(target: &WatchTarget, view: &View) -> Watched {
        let mut partitions = target.partitions(view.partition_count);
        let first = partitions.next().unwrap_or_default();
        let count_before = if matches!(target, WatchTarget::Key(_)) { 0 } else { view.partition_count.get() };
        Watched { cluster: view.cluster, first, count: 1 + partitions.count() as u32, count_before }
    }

    /// The partition's place among the positions.
    pub(super) fn index(self, partition: PartitionId) -> usize {
        (partition.0 - self.first.0) as usize
    }

    fn prefix(self) -> String {
        format!("{:08x}-{:x}-", (self.cluster.0 >> 96) as u32, self.first.0)
    }

    fn partitions(self) -> impl Iterator<Item = PartitionId> {
        (self.first.0..self.first.0.saturating_add(self.count)).map(PartitionId)
    }

    /// `None` until the watch has a position in every partition: a watch that continued without one would miss changes.
    pub(super) fn positions(self, cursor: &Cursor) -> Option<Vec<Seq>> {
        self.partitions().map(|partition| cursor.positions.get(&partition).copied()).collect()
    }

    pub(super) fn cursor(self, positions: &[Seq]) -> Cursor {
        Cursor { positions: self.partitions().zip(positions.iter().copied()).collect() }
    }

    pub(super) fn id(self, positions: &[Seq]) -> String {
        let mut id = self.prefix();
        let _infallible = positions.iter().try_for_each(|seq| write!(id, "{:x}.", seq.0));
        id.pop();
        id
    }

    /// `None` if the ID is not one of this watch, for example because it is from another cluster.
    pub(super) fn parse(self, id: &str) -> Option<Vec<Seq>> {
        let of_all = || Watched { first: PartitionId(0), count: self.count_before, ..self }.parse_exactly(id);
        self.parse_exactly(id).or_else(|| Some(vec![of_all()?[self.first.0 as usize]]))
    }

    fn parse_exactly(self, id: &str) -> Option<Vec<Seq>> {
        let seqs = id.strip_prefix(&self.prefix())?.split('.');
        let seqs: Vec<Seq> = seqs.map(|seq| u64::from_str_radix(seq, 16).ok().map(Seq)).collect::<Option<_>>()?;
        (seqs.len() == self.count as usize).then_some(seqs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a browser that continues in another cluster, or a watch that skips a partition.
    #[test]
    fn an_id_continues_only_its_own_watch() {
        let all = Watched { cluster: ClusterId(0xabcd << 96), first: PartitionId(0), count: 3, count_before: 3 };
        let mut cursor = Cursor { positions: [(PartitionId(0), Seq(31)), (PartitionId(2), Seq(0))].into() };
        assert_eq!(all.positions(&cursor), None, "one partition is missing");
        cursor.positions.insert(PartitionId(1), Seq(u64::MAX));
        let id = all.id(&all.positions(&cursor).unwrap());
        assert_eq!(id, "0000abcd-0-1f.ffffffffffffffff.0");
        assert_eq!(all.cursor(&all.parse(&id).unwrap()), cursor);
        let one = Watched { first: PartitionId(2), count: 1, ..all };
        assert_eq!(one.id(&one.parse("0000abcd-2-7").unwrap()), "0000abcd-2-7");
        for wrong in ["", "7", "0000abcd-0-1", "0000abcd-0-1.2.3.4", "0000abcd-0-1..3", "0000abce-0-1.2.3", &id[1..]] {
            assert_eq!(all.parse(wrong), None, "{wrong}");
        }
        assert_eq!(Watched { count_before: 0, ..one }.parse(&id), None, "a single key");
        assert_eq!(one.parse("0000abcd-0-1.2.3"), Some(vec![Seq(3)]), "as 0.6 has given it for a hash tag");
    }
}
