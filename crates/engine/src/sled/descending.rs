//! Reads a range of keys from its end, although it asks sled only for ascending reads.
//!
//! Sled steps back to the previous leaf by guessing a key in it that ends in four bytes of 0xFF. If a leaf begins above that guess,
//! it circles and then panics. The bounds of leaves are invisible, and outlive the keys that they were made from. So no call of
//! `next_back`, `get_lt`, `last` or `pop_max` is safe.
//!
//! ```text
//!  start                                         probe         unknown_end              end
//!    │ run │ unknown │ run │ unknown │ run │ unknown ┊ unknown      │ ready │ returned   │
//! ```
//!
//! Each step reads a few keys from a probe in the last unknown part. If they reach that part's end, they are ready. Otherwise they are
//! a new run, and the last unknown part is about half as long. No key is read twice. So the cost is the keys that are returned, and a
//! search that grows with the logarithm of the others. At worst, it takes a few steps for each bit of the longest key.

use std::iter::zip;

/// A range with fewer rows takes a single read. That is one leaf of sled.
const FIRST_ROWS: usize = 16;
/// The rows of one step: this many, and a quarter of those that were returned.
const STEP_ROWS_MIN: usize = 4;
const STEP_ROWS_MAX: usize = 256;

/// The rows of a range, the greatest key first. The rows must not change meanwhile.
pub(super) struct Descending<K, V, Read> {
    /// Returns the first rows from a key on and before another, at most so many.
    read: Read,
    /// Where the first read begins, until it is made.
    start: Option<Vec<u8>>,
    /// Neighbouring rows. Unknown ones may follow each run.
    runs: Vec<Vec<(K, V)>>,
    unknown_end: Vec<u8>,
    /// In ascending order.
    ready: Vec<(K, V)>,
    returned: usize,
    /// How many [`probes`] the next step skips. It doubles while they find nothing, because keys often share a long prefix.
    skipped_probes: usize,
}

impl<K: AsRef<[u8]>, V, E, Read: FnMut(&[u8], &[u8], usize) -> Result<Vec<(K, V)>, E>> Descending<K, V, Read> {
    pub(super) fn new(start: Vec<u8>, end: Vec<u8>, read: Read) -> Self {
        let (runs, ready) = (Vec::new(), Vec::new());
        Descending { read, start: Some(start), runs, unknown_end: end, ready, returned: 0, skipped_probes: 0 }
    }

    fn next_row(&mut self) -> Result<Option<(K, V)>, E> {
        if let Some(start) = self.start.take() {
            self.probe(start, FIRST_ROWS)?;
        }
        while self.ready.is_empty()
            && let Some((last, _)) = self.runs.last().and_then(|run| run.last())
        {
            let rows_max = STEP_ROWS_MAX.min(STEP_ROWS_MIN + self.returned / 4);
            let probe = probes(last.as_ref(), &self.unknown_end).nth(self.skipped_probes);
            match probe {
                Some((length, byte)) => self.probe([&last.as_ref()[..length], &[byte]].concat(), rows_max)?,
                None => self.continue_run(&[last.as_ref(), &[0]].concat(), rows_max)?,
            }
        }
        self.returned += 1;
        Ok(self.ready.pop())
    }

    fn probe(&mut self, from: Vec<u8>, rows_max: usize) -> Result<(), E> {
        let rows = (self.read)(&from, &self.unknown_end, rows_max)?;
        if rows.len() == rows_max {
            self.runs.push(rows);
            self.skipped_probes = 0;
            return Ok(());
        }
        // If the upper half has a few rows, the lower half probably has no more, and needs no probe.
        self.skipped_probes = if rows.is_empty() { 2 * self.skipped_probes + 1 } else { usize::MAX };
        self.ready = rows;
        self.unknown_end = from;
        Ok(())
    }

    /// `from` is the least key behind the last run.
    fn continue_run(&mut self, from: &[u8], rows_max: usize) -> Result<(), E> {
        let rows = (self.read)(from, &self.unknown_end, rows_max)?;
        let is_complete = rows.len() < rows_max;
        let mut run = self.runs.pop().unwrap_or_default();
        run.extend(rows);
        self.skipped_probes = 0;
        if is_complete {
            self.unknown_end = run[0].0.as_ref().to_vec();
            self.ready = run;
        } else {
            self.runs.push(run);
        }
        Ok(())
    }
}

impl<K: AsRef<[u8]>, V, E, Read: FnMut(&[u8], &[u8], usize) -> Result<Vec<(K, V)>, E>> Iterator
    for Descending<K, V, Read>
{
    type Item = Result<(K, V), E>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_row().transpose()
    }
}

/// Keys between `low` and `end`, each about half as far from `low` as the one before: `low` up to one of its zero bits, with that
/// bit set. Each is given as the length of a prefix of `low`, and one more byte.
fn probes(low: &[u8], end: &[u8]) -> impl Iterator<Item = (usize, u8)> {
    let shared = zip(low, end).take_while(|(a, b)| a == b).count();
    let in_byte = move |at: usize| {
        let zero_bits = (0..8).rev().filter(move |bit| (low[at] >> bit) & 1 == 0);
        zero_bits.map(move |bit| (at, ((low[at] >> bit) | 1) << bit))
    };
    (shared..low.len()).flat_map(in_byte).filter(move |(at, byte)| *at > shared || [*byte][..] < end[shared..])
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::convert::Infallible;
    use std::ops::Bound;

    /// How many reads it takes to get the last `count` keys before `end`, and how many keys they have read.
    fn cost(keys: &BTreeSet<Vec<u8>>, end: &[u8], count: usize) -> (usize, usize) {
        let between = |from: &[u8], end: &[u8]| keys.range::<[u8], _>((Bound::Included(from), Bound::Excluded(end)));
        let (mut reads, mut read_keys) = (0, 0);
        let read = |from: &[u8], end: &[u8], rows_max| {
            let rows: Vec<_> = between(from, end).take(rows_max).map(|key| (key, ())).collect();
            reads += 1;
            read_keys += rows.len();
            Ok::<_, Infallible>(rows)
        };
        let found = Descending::new(Vec::new(), end.to_vec(), read).take(count).map(|row| row.unwrap().0);
        assert!(found.eq(between(&[], end).rev().take(count)));
        (reads, read_keys)
    }

    /// Guards against a descending read that walks through the whole range, or searches anew for each key.
    #[test]
    fn it_reads_about_as_many_keys_as_it_returns() {
        type Shape = fn(u64) -> Vec<u8>;
        let shapes: [(&str, Shape); 5] = [
            ("decimal", |number| format!("feed/{{ann}}/{number:08}").into()),
            ("hashed", |number| number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes().into()),
            ("negative", |number| [(number / 30).to_be_bytes(), (!(number % 30)).to_be_bytes()].concat()),
            ("long prefix", |number| [&[0; 900][..], &(number * 977).to_be_bytes(), b"/suffix"].concat()),
            ("all ones", |number| [&[0xff; 40][..], &(!number).to_be_bytes()].concat()),
        ];
        for (name, shape) in shapes {
            let keys: BTreeSet<_> = (0..50_000).map(shape).collect();
            for end in [&vec![0xff; 50], keys.iter().nth(31_234).unwrap()] {
                for count in [1, 10, 100, 1_000, 10_000] {
                    let (reads, read_keys) = cost(&keys, end, count);
                    let is_cheap = reads <= 150 + count / 4 && read_keys <= 150 + count * 5 / 2;
                    assert!(is_cheap, "{name}: {reads} reads of {read_keys} keys for {count}");
                }
            }
        }
    }

    /// Guards against a search in each of the many partitions that have only a few keys of a prefix.
    #[test]
    fn a_short_range_takes_one_read() {
        for count in [0, 1, 15] {
            let keys = (0..count).map(|byte| vec![byte]).collect();
            assert_eq!(cost(&keys, &[0xff], 100), (1, count.into()));
        }
    }
}
