//! What clients learned about transactions so far, and whether it still holds.

use super::Request;
use super::world::{KEYS, PARTITIONS, home_of, place};
use crate::violation::{HONEST, ONCE, Violation};
use bytes::Bytes;
use replcore::{Answer, Replica, RequestHandle};
use types::{Batch, Entry, ErrorCode, OperationResult, PartitionId, RecordKind, Seq};

/// The part of the past that limits what may happen later. Requests are known by their numbers.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(super) struct History {
    /// By partition, all entries that were committed.
    pub(super) committed: [Vec<Entry>; 2],
    /// By partition, the requests that have written its key, in order, and their versions.
    pub(super) written: [Vec<(u8, Seq)>; 2],
    /// Writing requests that someone knows to have happened.
    pub(super) known: Vec<u8>,
    /// Writing requests that were acknowledged.
    pub(super) acknowledged: Vec<u8>,
    /// Writing requests that were answered as having no effect, and not sent again.
    pub(super) refused: Vec<u8>,
    /// Requests that were sent again. Then an error for one attempt says nothing about the other.
    pub(super) retried: Vec<u8>,
    /// Reads of one key in progress, with the requests that each must see.
    pub(super) reads: Vec<(RequestHandle, PartitionId, Vec<u8>)>,
    /// Transactions in progress that only read, with the requests that each must see.
    pub(super) readings: Vec<(u8, Vec<u8>)>,
    /// Pairs of requests of which someone knows that the first happened before the second.
    pub(super) order: Vec<(u8, u8)>,
    /// Whether a process died that held locks for a transaction or had decided one.
    pub(super) interrupted: bool,
    /// The first violation.
    pub(super) violation: Option<Violation>,
}

pub(super) const DURABLE: &str = "an acknowledged transaction is on the disk of its home";
pub(super) const ATOMIC: &str = "a participant writes only what its home has decided";
pub(super) const ORDER: &str = "there is one order of transactions that fits all partitions and reads";
pub(super) const READ: &str = "a read sees all earlier transactions, each completely";
pub(super) const KEPT: &str = "committed entries are kept";
pub(super) const EDITED: &str = "an edit changes the value that the request before it has written";

/// What this entry writes to the partition's key.
fn written(entry: &Entry, partition: PartitionId) -> Option<Bytes> {
    let batch = Batch::decode(&entry.payload).ok()?;
    let key = &KEYS[place(partition)];
    let change = batch.changes.iter().find(|change| change.key.kind == RecordKind::User && change.key.name == *key)?;
    change.value.clone()
}

/// The value that a request writes, or appends.
pub(super) fn value_of(number: u8, request: Request) -> [u8; 1] {
    [if request == Request::AppendBoth { b'A' } else { b'a' } + number]
}

fn number_of(value: &[u8]) -> u8 {
    value.last().map_or(u8::MAX, |letter| letter.to_ascii_lowercase() - b'a')
}

impl History {
    /// Only the first violation counts.
    pub(super) fn violate(&mut self, property: &'static str, what: String) {
        self.violation.get_or_insert(Violation { property, what });
    }

    /// Someone knows that `first` happened before `second`.
    fn precedes(&mut self, first: u8, second: u8) {
        if self.order.contains(&(second, first)) {
            self.violate(ORDER, format!("request {first} is before {second} for one reader and after it for another"));
        }
        if !self.order.contains(&(first, second)) {
            self.order.push((first, second));
            self.order.sort_unstable();
        }
    }

    /// A client sends a request. It happens after everything that is known by now.
    pub(super) fn begins(&mut self, number: u8, requests: &[Request]) {
        if requests[usize::from(number)] == Request::ReadBoth {
            return self.readings.push((number, self.known.clone()));
        }
        for earlier in self.known.clone() {
            self.precedes(earlier, number);
        }
    }

    /// A client sends a request again.
    pub(super) fn retries(&mut self, number: u8) {
        self.refused.retain(|refused| *refused != number);
        self.retried.push(number);
        self.retried.sort_unstable();
    }

    fn learn(&mut self, number: u8) {
        if !self.known.contains(&number) {
            self.known.push(number);
            self.known.sort_unstable();
        }
    }

    /// Compares what a primary calls committed with what was committed before.
    pub(super) fn stepped(&mut self, partition: PartitionId, replica: &Replica) {
        for seq in 1..=replica.meta().committed.0 {
            let Some(entry) = replica.entry(Seq(seq)) else { continue };
            match self.committed[place(partition)].get(seq as usize - 1) {
                Some(there) if there == entry => {}
                Some(there) => {
                    let what = format!("{partition} calls {entry:?} committed, but had {there:?} there before");
                    return self.violate(KEPT, what);
                }
                None => self.commit(partition, entry),
            }
        }
    }

    fn commit(&mut self, partition: PartitionId, entry: &Entry) {
        let here = place(partition);
        self.committed[here].push(entry.clone());
        let Some(value) = written(entry, partition) else { return };
        let number = number_of(&value);
        // An appended letter is a capital one.
        let earlier = self.written[here].iter().map(|(earlier, _)| *earlier);
        if value.ends_with(&value_of(number, Request::AppendBoth))
            && !value.iter().map(|letter| number_of(&[*letter])).eq(earlier.chain([number]))
        {
            self.violate(EDITED, format!("request {number} appends to another value and writes {value:?}"));
        }
        if self.written[here].iter().any(|(earlier, _)| *earlier == number) {
            self.violate(ONCE, format!("request {number} takes effect again in {partition}, at {:?}", entry.id));
        }
        if self.refused.contains(&number) {
            self.violate(HONEST, format!("request {number} was refused, but takes effect in {partition}"));
        }
        let home = place(home_of(number));
        if here != home && !self.written[home].iter().any(|(decided, _)| *decided == number) {
            self.violate(
                ATOMIC,
                format!("transaction {number} takes effect in {partition}, but its home has not decided"),
            );
        }
        self.written[here].push((number, entry.id.seq));
        let orders = self.written.each_ref().map(|written| {
            let both = |number: &u8| self.written.iter().all(|all| all.iter().any(|(there, _)| there == number));
            written.iter().map(|(number, _)| *number).filter(both).collect::<Vec<_>>()
        });
        if orders[0] != orders[1] {
            self.violate(ORDER, format!("one partition has the order {:?}, the other {:?}", orders[0], orders[1]));
        }
    }

    /// A client gets an answer to a write.
    pub(super) fn wrote(&mut self, number: u8, answer: &Answer) {
        match answer {
            Answer::Transacted { .. } | Answer::Written { .. } => {
                if !self.acknowledged.contains(&number) {
                    self.acknowledged.push(number);
                    self.acknowledged.sort_unstable();
                }
                self.learn(number);
                if self.refused.contains(&number) {
                    self.violate(HONEST, format!("request {number} was refused, and then acknowledged"));
                }
            }
            Answer::Error(code) if *code != ErrorCode::Unknown && !self.retried.contains(&number) => {
                if !self.acknowledged.contains(&number) && !self.refused.contains(&number) {
                    self.refused.push(number);
                    self.refused.sort_unstable();
                }
                if self.written.iter().flatten().any(|(there, _)| *there == number) {
                    self.violate(HONEST, format!("request {number} is refused, but has taken effect"));
                }
            }
            _ => {}
        }
    }

    /// A client reads both keys at the same time.
    pub(super) fn read_both(&mut self, number: u8, answer: &Answer, requests: &[Request]) {
        let Answer::Transacted { outcome, .. } = answer else { return };
        let mut seen = [0, 0];
        for (nth, result) in outcome.results.iter().enumerate() {
            // The key of the home comes first.
            let place = (place(home_of(number)) + nth) % 2;
            let OperationResult::Found(record) = result else { continue };
            let at = self.written[place].iter().position(|(there, _)| *there == number_of(&record.value));
            let Some(at) = at else {
                return self.violate(READ, format!("request {number} reads {record:?}, which is not committed"));
            };
            seen[place] = at + 1;
        }
        let sees = |history: &History, write: u8, partition: PartitionId| {
            history.written[place(partition)][..seen[place(partition)]].iter().any(|(there, _)| *there == write)
        };
        let (mut read, mut lacking) = (Vec::new(), Vec::new());
        for (write, request) in (0u8..).zip(requests) {
            let places: Vec<_> = PARTITIONS.into_iter().filter(|partition| request.writes(write, *partition)).collect();
            match places.iter().filter(|partition| sees(self, write, **partition)).count() {
                _ if places.is_empty() => {}
                0 => lacking.push(write),
                all if all == places.len() => read.push(write),
                _ => self.violate(READ, format!("request {number} sees only a part of transaction {write}")),
            }
        }
        let floor = self.readings.iter().find(|(reading, _)| *reading == number).map(|(_, floor)| floor);
        if let Some(known) = floor.and_then(|floor| floor.iter().find(|known| lacking.contains(known))) {
            self.violate(READ, format!("request {number} misses {known}, which happened before"));
        }
        for first in read {
            self.learn(first);
            lacking.iter().for_each(|second| self.precedes(first, *second));
        }
    }

    /// A client reads one key.
    pub(super) fn answered(&mut self, handle: RequestHandle, answer: &Answer, requests: &[Request]) {
        let Some(which) = self.reads.iter().position(|(read, ..)| *read == handle) else { return };
        let (_, partition, floor) = self.reads.remove(which);
        let (seen, at) = match answer {
            Answer::Found(record) => (Some(number_of(&record.value)), record.seq),
            Answer::NotFound => (None, Seq(0)),
            _ => return,
        };
        for (write, request) in (0u8..).zip(requests) {
            let is_in = self.written[place(partition)].iter().any(|(there, seq)| *there == write && *seq <= at);
            if is_in || !request.writes(write, partition) {
                continue;
            }
            if floor.contains(&write) {
                self.violate(
                    READ,
                    format!("a read of {partition} at {at} misses request {write}, which happened before"),
                );
            }
            floor.iter().for_each(|known| self.precedes(*known, write));
        }
        if let Some(number) = seen {
            self.learn(number);
        }
    }
}
