//! Finds the keys that come more than once, among any number of keys.
//!
//! Each line leaves a record of hashes. Records that don't fit into memory go to a temporary file, in sorted runs. Merging the runs
//! puts the records of each key next to each other.

use restore::key_lines::KeyLine;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::FileExt;

/// They take 32 MiB.
const RECORDS_IN_MEMORY_MAX: usize = 1 << 20;
const RECORD_BYTES: usize = 32;

/// The hash of the key, the number of the line, and the hash of the value with its TTL.
type Record = [u8; RECORD_BYTES];
const KEY: std::ops::Range<usize> = 0..16;
const NUMBER: std::ops::Range<usize> = 16..24;
const VALUE: std::ops::Range<usize> = 24..32;

pub(super) struct Repeats {
    run_length: usize,
    records: Vec<Record>,
    file: Option<File>,
    runs_in_file: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Counts {
    /// Different keys.
    pub(super) keys: usize,
    /// Lines whose key has come before.
    pub(super) repeats: usize,
    /// Those of the repeats that change the value or the TTL.
    pub(super) conflicts: usize,
    /// The numbers of the two lines of the first conflict.
    pub(super) first_conflict: Option<(u64, u64)>,
}

impl Default for Repeats {
    fn default() -> Repeats {
        Repeats { run_length: RECORDS_IN_MEMORY_MAX, records: Vec::new(), file: None, runs_in_file: 0 }
    }
}

impl Repeats {
    pub(super) fn add(&mut self, number: u64, line: &KeyLine) -> io::Result<()> {
        let (ttl_ms, _) = wire::lifetimes::lifetime_to_wire(line.lifetime);
        let value_hash = number_in(&tls::fingerprint(line.value.as_deref().unwrap_or_default()), VALUE);
        let mut record: Record = tls::fingerprint(&line.key);
        record[NUMBER].copy_from_slice(&number.to_be_bytes());
        record[VALUE].copy_from_slice(&(value_hash ^ ttl_ms).to_be_bytes());
        self.records.push(record);
        if self.records.len() == self.run_length {
            self.records.sort_unstable();
            let file = match &mut self.file {
                Some(file) => file,
                none => none.insert(tempfile::tempfile()?),
            };
            file.write_all(self.records.as_flattened())?;
            self.records.clear();
            self.runs_in_file += 1;
        }
        Ok(())
    }

    pub(super) fn count(mut self) -> io::Result<Counts> {
        self.records.sort_unstable();
        let mut runs: Vec<Box<dyn Read + '_>> = vec![Box::new(self.records.as_flattened())];
        if let Some(file) = &self.file {
            let run_bytes = (self.run_length * RECORD_BYTES) as u64;
            for run in 0..self.runs_in_file as u64 {
                runs.push(Box::new(BufReader::new(FileFrom { file, offset: run * run_bytes }.take(run_bytes))));
            }
        }
        let mut heads = BinaryHeap::new();
        for (index, run) in runs.iter_mut().enumerate() {
            heads.extend(next_record(run)?.map(|record| Reverse((record, index))));
        }
        let (mut counts, mut previous) = (Counts::default(), None);
        while let Some(Reverse((record, index))) = heads.pop() {
            heads.extend(next_record(&mut runs[index])?.map(|record| Reverse((record, index))));
            counts.add(previous.replace(record).as_ref(), &record);
        }
        Ok(counts)
    }
}

impl Counts {
    fn add(&mut self, previous: Option<&Record>, record: &Record) {
        let Some(earlier) = previous.filter(|previous| previous[KEY] == record[KEY]) else {
            self.keys += 1;
            return;
        };
        self.repeats += 1;
        if earlier[VALUE] != record[VALUE] {
            self.conflicts += 1;
            let later = number_in(record, NUMBER);
            if self.first_conflict.is_none_or(|(_, first)| later < first) {
                self.first_conflict = Some((number_in(earlier, NUMBER), later));
            }
        }
    }
}

fn number_in(record: &Record, field: std::ops::Range<usize>) -> u64 {
    u64::from_be_bytes(record[field].try_into().expect("the field has eight bytes"))
}

fn next_record(run: &mut impl Read) -> io::Result<Option<Record>> {
    let mut record = [0; RECORD_BYTES];
    match run.read_exact(&mut record) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(None),
        read => read.map(|()| Some(record)),
    }
}

/// Lets many readers share one file.
struct FileFrom<'a> {
    file: &'a File,
    offset: u64,
}

impl Read for FileFrom<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(buffer, self.offset).inspect(|count| self.offset += *count as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a conflict that is overlooked because its two lines are far apart in a large file.
    #[test]
    fn the_counts_dont_depend_on_the_memory() {
        let distinct = (0..100).map(|key| (key, "1", None));
        let again = [(7, "1", None), (99, "2", None), (0, "1", Some(5)), (99, "2", None)];
        for run_length in [1, 7, 52, RECORDS_IN_MEMORY_MAX] {
            let mut repeats = Repeats { run_length, ..Repeats::default() };
            for (number, (key, value, ttl_ms)) in (1..).zip(distinct.clone().chain(again)) {
                let line = KeyLine::new(format!("k{key}").into(), Some(value.into()), ttl_ms, 0).unwrap();
                repeats.add(number, &line).unwrap();
            }
            let expected = Counts { keys: 100, repeats: 4, conflicts: 2, first_conflict: Some((100, 102)) };
            assert_eq!(repeats.count().unwrap(), expected, "{run_length}");
        }
    }
}
