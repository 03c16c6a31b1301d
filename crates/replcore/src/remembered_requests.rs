//! P28 (request IDs): recent requests with their answers, so that a retry gets the first answer instead of a second
//! effect.
//!
//! The entry that carries out a request also contains its ID and answer. When entries are applied, their requests move
//! into the state, many to a record. Such a record is named after the seq of its first request. One more record, with
//! an empty name, contains `forgotten_before`.
//!
//! The primary also keeps the digest of each request that it has appended, in memory only.

use crate::request_digest::RequestDigest;
use crate::request_list::{REQUEST_BYTES, RequestList};
use crate::stable_hash::hash_table;
use crate::wal_record::MalformedRecord;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use rustc_hash::FxHashMap;
use std::collections::VecDeque;
use std::hash::{Hash, Hasher};
use types::encoding::{put_varint, take_varint};
use types::{Batch, Record, RecordKey, RecordKind, Remembered, RequestId, Seq, Stamp, WriteOutcome};

/// The requests that a partition remembers.
#[derive(Clone, Debug, Default)]
pub(crate) struct RememberedRequests {
    requests: RequestList,
    /// The encoded outcomes of those that are transactions, and the memory that they need.
    transactions: FxHashMap<RequestId, Bytes>,
    transactions_bytes: usize,
    /// Older requests are forgotten. This value is committed.
    forgotten_before: Stamp,
    /// Later values of `forgotten_before` that are appended and not committed yet.
    forgetting: VecDeque<(Seq, Stamp)>,
    /// The records in the state: the seq that each is named after, and its newest timestamp.
    stored: VecDeque<(Seq, Stamp)>,
    /// `forgotten_before` as the state has it. The state must have it before a request is deleted there.
    stored_forgotten: Stamp,
}

/// Memory that the outcome of a transaction needs in addition to its bytes.
const OUTCOME_BYTES: usize = 96;
/// The approximate size of a record in the state.
const RECORD_BYTES_MAX: usize = 1 << 20;
/// The size of a request in such a record, without a transaction's outcome, at most.
const STORED_BYTES: usize = 40;

impl Hash for RememberedRequests {
    /// Without the fields that follow from others.
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let RememberedRequests { requests, forgotten_before, forgetting, stored, stored_forgotten, .. } = self;
        (requests, forgotten_before, forgetting, stored, stored_forgotten).hash(hasher);
        hash_table(&self.transactions, hasher);
    }
}

impl RememberedRequests {
    /// Reads the records of the state.
    pub(crate) fn recover(records: &[(Bytes, Bytes)]) -> Result<RememberedRequests, MalformedRecord> {
        let mut requests = RememberedRequests::default();
        let mut remembered = Vec::new();
        for (name, value) in records {
            if name.is_empty() {
                requests.forgotten_before = Stamp(take_varint(&mut value.clone())?);
                requests.stored_forgotten = requests.forgotten_before;
                continue;
            }
            let name: [u8; 8] =
                name.as_ref().try_into().map_err(|_| malformed("a record of requests has an unknown name"))?;
            let (chunk, transactions) = decode(value.clone())?;
            let newest = chunk.iter().map(|(_, request)| request.stamp).max().unwrap_or_default();
            requests.stored.push_back((Seq(u64::from_be_bytes(name)), newest));
            remembered.extend(chunk);
            for (id, outcome) in transactions {
                requests.remember_outcome(id, &outcome);
            }
        }
        remembered.sort_unstable_by_key(|(seq, _)| *seq);
        for (seq, request) in &remembered {
            requests.requests.push(*seq, request);
        }
        requests.drop_forgotten();
        Ok(requests)
    }

    /// Takes what an appended entry says about requests.
    pub(crate) fn append(&mut self, seq: Seq, batch: &Batch) {
        if let Some(request) = &batch.request {
            self.requests.push(seq, request);
            if let Some(outcome) = &batch.transaction {
                self.remember_outcome(request.id, outcome);
            }
        }
        if let Some(stamp) = batch.forgotten_before {
            self.forgetting.push_back((seq, stamp));
        }
    }

    /// Copies the outcome, which may share the memory of a whole message.
    fn remember_outcome(&mut self, id: RequestId, outcome: &Bytes) {
        self.transactions_bytes += OUTCOME_BYTES + outcome.len();
        let replaced = self.transactions.insert(id, Bytes::copy_from_slice(outcome));
        self.transactions_bytes -= replaced.map_or(0, |outcome| OUTCOME_BYTES + outcome.len());
    }

    fn forget_outcome(&mut self, id: RequestId) {
        let forgotten = self.transactions.remove(&id);
        self.transactions_bytes -= forgotten.map_or(0, |outcome| OUTCOME_BYTES + outcome.len());
    }

    /// Forgets what truncated entries, from this seq on, said.
    pub(crate) fn truncate(&mut self, from: Seq) {
        while let Some((seq, request)) = self.requests.last()
            && seq >= from
        {
            self.requests.pop_last();
            self.forget_outcome(request.id);
        }
        while self.forgetting.pop_back_if(|(seq, _)| *seq >= from).is_some() {}
    }

    /// Everything up to this entry is committed.
    pub(crate) fn commit(&mut self, through: Seq) {
        let mut moved = false;
        while let Some((_, stamp)) = self.forgetting.pop_front_if(|(seq, _)| *seq <= through) {
            self.forgotten_before = self.forgotten_before.max(stamp);
            moved = true;
        }
        if moved {
            self.drop_forgotten();
        }
    }

    /// Timestamps rise almost in the order of the log. One that is ahead only keeps the requests behind it a little
    /// longer.
    fn drop_forgotten(&mut self) {
        let before = self.forgotten_before;
        while let Some((_, request)) = self.requests.first()
            && request.stamp < before
        {
            self.requests.pop_first();
            self.forget_outcome(request.id);
        }
    }

    /// The encoded outcome of a remembered transaction.
    pub(crate) fn transaction(&self, id: RequestId) -> Option<Bytes> {
        self.transactions.get(&id).cloned()
    }

    /// Makes [`RememberedRequests::outcome`] fast, at the cost of memory and of time for each request.
    pub(crate) fn build_index(&mut self) {
        self.requests.build_index();
    }

    pub(crate) fn drop_index(&mut self) {
        self.requests.drop_index();
    }

    /// The outcome of a remembered request.
    pub(crate) fn outcome(&self, id: RequestId) -> Option<WriteOutcome> {
        self.requests.get(id).map(|(request, _)| request.outcome)
    }

    /// Notes the digest of the request that was appended last.
    pub(crate) fn set_last_digest(&mut self, digest: RequestDigest) {
        self.requests.set_last_digest(digest);
    }

    /// Whether the remembered request with this ID is known to have another digest.
    pub(crate) fn has_other_digest(&self, id: RequestId, digest: RequestDigest) -> bool {
        self.requests.get(id).and_then(|(_, known)| known).is_some_and(|known| known != digest)
    }

    /// New requests with older timestamps are refused. P12 (conditions see appended entries): this includes values of
    /// `forgotten_before` that are not committed yet.
    pub(crate) fn refused_before(&self) -> Stamp {
        self.forgetting.back().map_or(self.forgotten_before, |(_, stamp)| self.forgotten_before.max(*stamp))
    }

    /// The timestamp of the first remembered request.
    pub(crate) fn oldest(&self) -> Option<Stamp> {
        self.requests.first().map(|(_, request)| request.stamp)
    }

    /// The timestamp of the last remembered request.
    pub(crate) fn newest(&self) -> Option<Stamp> {
        self.requests.last().map(|(_, request)| request.stamp)
    }

    /// The memory in use, roughly.
    pub(crate) fn bytes(&self) -> usize {
        self.requests.len() * REQUEST_BYTES + self.transactions_bytes
    }

    /// P23 (snapshots): a record of committed requests after entry `after` through `through`, of about `bytes_max`,
    /// with the seq of the last one. If there are none left, the record that contains `forgotten_before`, and `None`.
    pub(crate) fn page(&self, after: Seq, through: Seq, bytes_max: usize) -> (Vec<(RecordKey, Record)>, Option<Seq>) {
        let mut bytes = 0;
        let fitting = self.requests.between(after, through).take_while(|(_, request)| {
            let fits = bytes < bytes_max;
            bytes += self.stored_bytes(request);
            fits
        });
        let chunk: Vec<_> = fitting.collect();
        let (key, value) = match chunk.first() {
            Some((seq, _)) => (record_key(*seq), encode(&chunk, &self.transactions)),
            None => (limit_key(), encode_stamp(self.forgotten_before)),
        };
        (vec![(key, Record { seq: through, value })], chunk.last().map(|(seq, _)| *seq))
    }

    fn stored_bytes(&self, request: &Remembered) -> usize {
        STORED_BYTES + self.transactions.get(&request.id).map_or(0, Bytes::len)
    }

    /// Adds to `changes` what the state needs to contain the committed requests after entry `after` through `through`.
    pub(crate) fn store(&mut self, after: Seq, through: Seq, changes: &mut Vec<(RecordKey, Option<Bytes>, Seq)>) {
        while let Some((seq, _)) = self.stored.pop_front_if(|(_, newest)| *newest < self.forgotten_before) {
            changes.push((record_key(seq), None, through));
        }
        if self.forgotten_before > self.stored_forgotten {
            self.stored_forgotten = self.forgotten_before;
            changes.push((limit_key(), Some(encode_stamp(self.forgotten_before)), through));
        }
        let mut chunk: Vec<(Seq, Remembered)> = Vec::new();
        let mut bytes = 0;
        let mut following = self.requests.between(after, through).peekable();
        while let Some((seq, request)) = following.next() {
            bytes += self.stored_bytes(&request);
            chunk.push((seq, request));
            if bytes >= RECORD_BYTES_MAX || following.peek().is_none() {
                let newest = chunk.iter().map(|(_, request)| request.stamp).max().unwrap_or_default();
                changes.push((record_key(chunk[0].0), Some(encode(&chunk, &self.transactions)), through));
                self.stored.push_back((chunk[0].0, newest));
                chunk.clear();
                bytes = 0;
            }
        }
    }
}

// ---------------------------------------------------------------------------------------------------- records of the state

/// The key of the record that contains `forgotten_before`.
fn limit_key() -> RecordKey {
    RecordKey { kind: RecordKind::Requests, name: Bytes::new() }
}

fn record_key(first: Seq) -> RecordKey {
    RecordKey { kind: RecordKind::Requests, name: Bytes::copy_from_slice(&first.0.to_be_bytes()) }
}

fn encode_stamp(stamp: Stamp) -> Bytes {
    let mut out = BytesMut::with_capacity(10);
    put_varint(&mut out, stamp.0);
    out.freeze()
}

/// Flags of a request in a record: whether a write replaced a value, and whether a transaction's outcome follows.
const REPLACED: u64 = 1;
const HAS_OUTCOME: u64 = 2;

fn encode(requests: &[(Seq, Remembered)], transactions: &FxHashMap<RequestId, Bytes>) -> Bytes {
    let mut out = BytesMut::with_capacity(requests.len() * 24 + 8);
    put_varint(&mut out, requests.len() as u64);
    for (seq, request) in requests {
        let Remembered { id, stamp, outcome } = request;
        for number in [seq.0, id.client, id.counter, stamp.0, outcome.version.0] {
            put_varint(&mut out, number);
        }
        let transaction = transactions.get(id);
        let replaced = if outcome.replaced { REPLACED } else { 0 };
        put_varint(&mut out, replaced | if transaction.is_some() { HAS_OUTCOME } else { 0 });
        if let Some(outcome) = transaction {
            put_varint(&mut out, outcome.len() as u64);
            out.put_slice(outcome);
        }
    }
    out.freeze()
}

/// The requests of a record with their seqs, and the outcomes of transactions.
type Decoded = (Vec<(Seq, Remembered)>, Vec<(RequestId, Bytes)>);

/// Decodes what [`encode`] wrote.
fn decode(mut input: Bytes) -> Result<Decoded, MalformedRecord> {
    let input = &mut input;
    let count = take_varint(input)?;
    let (mut requests, mut transactions) = (Vec::new(), Vec::new());
    for _ in 0..count {
        let seq = Seq(take_varint(input)?);
        let id = RequestId { client: take_varint(input)?, counter: take_varint(input)? };
        let stamp = Stamp(take_varint(input)?);
        let version = Seq(take_varint(input)?);
        let flags = take_varint(input)?;
        if flags & HAS_OUTCOME != 0 {
            let bytes = take_varint(input)?;
            let bytes = usize::try_from(bytes).ok().filter(|bytes| *bytes <= input.len());
            transactions.push((id, input.split_to(bytes.ok_or_else(|| malformed("an outcome ends too early"))?)));
        }
        let outcome = WriteOutcome { version, replaced: flags & REPLACED != 0 };
        requests.push((seq, Remembered { id, stamp, outcome }));
    }
    if input.has_remaining() {
        return Err(malformed("bytes after the end"));
    }
    Ok((requests, transactions))
}

fn malformed(problem: &str) -> MalformedRecord {
    MalformedRecord(problem.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a remembered outcome that keeps a whole message in memory.
    #[test]
    fn a_transactions_outcome_is_copied() {
        let message = Bytes::from(vec![7; 1_000]);
        let id = RequestId { client: 1, counter: 1 };
        let outcome = WriteOutcome { version: Seq(5), replaced: false };
        let request = Some(Remembered { id, stamp: Stamp(1), outcome });
        let batch = Batch { request, transaction: Some(message.slice(3..6)), ..Batch::default() };
        let mut requests = RememberedRequests::default();
        requests.append(Seq(5), &batch);
        let remembered = requests.transaction(id).expect("the outcome was just appended");
        assert_eq!(remembered, message.slice(3..6));
        assert!(!message.as_ptr_range().contains(&remembered.as_ptr()));
    }

    fn request(counter: u64, stamp: u64, replaced: bool) -> Remembered {
        let outcome = WriteOutcome { version: Seq(counter), replaced };
        Remembered { id: RequestId { client: 1, counter }, stamp: Stamp(stamp), outcome }
    }

    fn appended(requests: &mut RememberedRequests, seq: u64, stamp: u64, transaction: Option<&'static [u8]>) {
        let request = Some(request(seq, stamp, seq.is_multiple_of(2)));
        let transaction = transaction.map(Bytes::from_static);
        requests.append(Seq(seq), &Batch { request, transaction, ..Batch::default() });
    }

    /// Applies changes to the records of the state.
    fn stored(records: &mut std::collections::BTreeMap<Bytes, Bytes>, changes: Vec<(RecordKey, Option<Bytes>, Seq)>) {
        for (key, value, _) in changes {
            match value {
                Some(value) => drop(records.insert(key.name, value)),
                None => drop(records.remove(&key.name)),
            }
        }
    }

    /// Guards against a state that forgets a request too early, so that a retry takes effect twice, or never forgets
    /// it.
    #[test]
    fn the_state_remembers_the_same_requests() {
        let mut requests = RememberedRequests::default();
        let mut records = std::collections::BTreeMap::new();
        let mut store = |requests: &mut RememberedRequests, after, through| {
            let mut changes = Vec::new();
            requests.store(Seq(after), Seq(through), &mut changes);
            let count = changes.len();
            stored(&mut records, changes);
            (count, records.iter().map(|(name, value)| (name.clone(), value.clone())).collect::<Vec<_>>())
        };
        appended(&mut requests, 1, 100, None);
        appended(&mut requests, 2, 110, Some(b"done"));
        appended(&mut requests, 3, 120, None);
        let (_, records) = store(&mut requests, 0, 2);
        let recovered = RememberedRequests::recover(&records).unwrap();
        for (seq, replaced) in [(1, false), (2, true)] {
            let Remembered { id, outcome, .. } = request(seq, 0, replaced);
            assert_eq!(recovered.outcome(id), Some(outcome));
        }
        assert_eq!(recovered.outcome(request(3, 0, false).id), None, "not stored yet");
        assert_eq!(recovered.transaction(request(2, 0, true).id), Some(Bytes::from_static(b"done")));
        let (_, records) = store(&mut requests, 2, 3);
        assert!(RememberedRequests::recover(&records).unwrap().outcome(request(3, 0, false).id).is_some());

        // Only the first request is old enough to be forgotten, and it shares a record with the second one.
        let forget = |stamp| Batch { forgotten_before: Some(Stamp(stamp)), ..Batch::default() };
        requests.append(Seq(4), &forget(110));
        assert!(requests.outcome(request(1, 0, false).id).is_some(), "the limit is not committed yet");
        requests.commit(Seq(4));
        assert_eq!(requests.outcome(request(1, 0, false).id), None);
        let (count, records) = store(&mut requests, 3, 4);
        assert_eq!((count, records.len()), (1, 3), "only the new limit is written");
        assert_eq!(store(&mut requests, 4, 4).0, 0, "nothing is written twice");
        let recovered = RememberedRequests::recover(&records).unwrap();
        assert_eq!(recovered.refused_before(), Stamp(110));
        assert!(recovered.outcome(request(2, 0, true).id).is_some());
        requests.append(Seq(5), &forget(111));
        requests.commit(Seq(5));
        let (_, records) = store(&mut requests, 4, 5);
        assert_eq!(records.len(), 2, "the record of the first two requests is deleted");
        assert!(RememberedRequests::recover(&records).unwrap().outcome(request(3, 0, false).id).is_some());
    }

    /// Guards against remembering requests of truncated entries.
    #[test]
    fn truncated_requests_are_forgotten() {
        let mut requests = RememberedRequests::default();
        appended(&mut requests, 1, 100, None);
        appended(&mut requests, 2, 110, Some(b"done"));
        requests.append(Seq(3), &Batch { forgotten_before: Some(Stamp(200)), ..Batch::default() });
        requests.truncate(Seq(3));
        requests.truncate(Seq(2));
        requests.commit(Seq(3));
        assert!(requests.outcome(request(1, 0, false).id).is_some());
        assert_eq!(requests.outcome(request(2, 0, true).id), None);
        assert_eq!(requests.transaction(request(2, 0, true).id), None);
        assert_eq!(requests.refused_before(), Stamp(0));
    }
}
