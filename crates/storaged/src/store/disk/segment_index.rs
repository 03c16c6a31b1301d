//! Which segments of the write-ahead log hold entries of one partition.

use types::Seq;
use wal::SegmentNumber;

/// The highest entry of the partition in each segment, oldest segment first. Usually one or two segments; a partition
/// without entries in the log costs an empty vector.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct SegmentIndex {
    segments: Vec<(SegmentNumber, Seq)>,
}

impl SegmentIndex {
    /// Notes that entries up to `highest` were written to `segment`, or to later segments.
    pub(crate) fn written(&mut self, segment: SegmentNumber, highest: Seq) {
        match self.segments.last_mut() {
            // After a truncation, lower entries may follow higher ones. Then the older ones are kept, which is harmless.
            Some((last, seq)) if *last >= segment => *seq = (*seq).max(highest),
            _ => self.segments.push((segment, highest)),
        }
    }

    /// The oldest segment with an entry at or after `first_kept`. Forgets older segments.
    pub(crate) fn oldest_needed(&mut self, first_kept: Seq) -> Option<SegmentNumber> {
        self.segments.retain(|(_, highest)| *highest >= first_kept);
        self.segments.first().map(|(segment, _)| *segment)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a segment that is deleted while an entry in it is needed, and against one that is kept forever.
    #[test]
    fn a_segment_is_needed_as_long_as_an_entry_in_it_is() {
        let mut segments = SegmentIndex::default();
        assert_eq!(segments.oldest_needed(Seq(1)), None);
        for (segment, highest) in [(1, 4), (1, 9), (3, 12), (4, 11), (5, 20)] {
            segments.written(SegmentNumber(segment), Seq(highest));
        }
        assert_eq!(segments.oldest_needed(Seq(9)), Some(SegmentNumber(1)));
        assert_eq!(segments.oldest_needed(Seq(10)), Some(SegmentNumber(3)));
        assert_eq!(segments.oldest_needed(Seq(13)), Some(SegmentNumber(5)));
        assert_eq!(segments.oldest_needed(Seq(21)), None);
        assert_eq!(segments, SegmentIndex::default());
    }
}
