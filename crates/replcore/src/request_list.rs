//! P28 (request IDs): requests in the order of the log, found by their IDs, in little memory.
//!
//! A node that carries out 16,000 writes per second remembers a million requests, so each byte counts. Requests are
//! kept in *blocks*: a block has the seq and the timestamp of its first request, and each request says only how far it
//! is from these. An index finds a request's place by the hash of its ID. Only a primary looks for requests all the time, so
//! other replicas have no index.

use crate::request_digest::RequestDigest;
use hashbrown::HashTable;
use rustc_hash::FxBuildHasher;
use std::collections::VecDeque;
use std::hash::{BuildHasher, Hash, Hasher};
use types::{Remembered, RequestId, Seq, Stamp, WriteOutcome};

/// Memory that a request needs: 24 bytes in its block, 5 to 12 in the index, and some spare capacity.
pub(crate) const REQUEST_BYTES: usize = 36;
/// Most requests in a block.
const BLOCK_LENGTH: u32 = 128;
/// Bits for the distance of a request's seq from its block's.
const SEQ_BITS: u32 = 11;
/// Bits for the distance of its timestamp, with the sign. They cover more than the six minutes that a partition accepts.
const STAMP_BITS: u32 = 31 - SEQ_BITS;
/// So many blocks have places of their own.
const BLOCKS_MAX: u32 = u32::MAX / BLOCK_LENGTH + 1;

/// The requests that a partition remembers, without the outcomes of transactions.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestList {
    blocks: Blocks,
    /// The number of requests that were removed from the front of the first block.
    removed: usize,
    len: usize,
    /// The place of each request. It only makes [`RequestList::get`] faster.
    index: Option<HashTable<u32>>,
}

/// The blocks, none of them empty. A place is the number of a block and the position in it.
#[derive(Clone, Debug, Default)]
struct Blocks {
    queue: VecDeque<Block>,
    /// The number of the first block.
    first: u32,
}

#[derive(Clone, Debug)]
struct Block {
    /// Of its first request.
    seq: Seq,
    /// Of its first request.
    stamp: Stamp,
    requests: Vec<Packed>,
}

#[derive(Clone, Copy, Debug)]
struct Packed {
    id: RequestId,
    /// From the highest bit down: the distances from the block's timestamp and from its seq, and whether the write
    /// replaced a value.
    bits: i32,
    /// Only the primary that has appended the request knows its digest.
    digest: Option<RequestDigest>,
}

const _: () = assert!(size_of::<Packed>() == 24, "REQUEST_BYTES counts on this size");

impl Block {
    fn stamp_distance(&self, stamp: Stamp) -> i64 {
        stamp.0.wrapping_sub(self.stamp.0).cast_signed()
    }

    /// Whether there is room for another request, and it is not too far away.
    fn takes(&self, seq: Seq, stamp: Stamp) -> bool {
        let seq_fits = seq.0.checked_sub(self.seq.0).is_some_and(|distance| distance < 1 << SEQ_BITS);
        let stamp_fits = self.stamp_distance(stamp).unsigned_abs() < 1 << (STAMP_BITS - 1);
        self.requests.len() < BLOCK_LENGTH as usize && seq_fits && stamp_fits
    }

    /// Adds a request that the block takes.
    fn push(&mut self, seq: Seq, request: &Remembered) {
        let (seq, stamp) = ((seq.0 - self.seq.0) as i32, self.stamp_distance(request.stamp) as i32);
        let bits = (stamp << (SEQ_BITS + 1)) | (seq << 1) | i32::from(request.outcome.replaced);
        self.requests.push(Packed { id: request.id, bits, digest: None });
    }

    fn unpack(&self, packed: &Packed) -> (Seq, Remembered) {
        let seq = Seq(self.seq.0 + u64::from((packed.bits.cast_unsigned() >> 1) % (1 << SEQ_BITS)));
        let stamp = Stamp(self.stamp.0.wrapping_add_signed((packed.bits >> (SEQ_BITS + 1)).into()));
        // The version that a write creates is the seq of its entry.
        let outcome = WriteOutcome { version: seq, replaced: packed.bits & 1 == 1 };
        (seq, Remembered { id: packed.id, stamp, outcome })
    }
}

impl Blocks {
    /// The place of a request, from the position of its block in the queue and its own position in the block.
    fn place(&self, block: usize, position: usize) -> u32 {
        self.first.wrapping_add(block as u32).wrapping_mul(BLOCK_LENGTH) + position as u32
    }

    fn at(&self, place: u32) -> (&Block, &Packed) {
        let block = (place / BLOCK_LENGTH).wrapping_sub(self.first) % BLOCKS_MAX;
        let block = &self.queue[block as usize];
        (block, &block.requests[(place % BLOCK_LENGTH) as usize])
    }
}

fn hash_of(id: RequestId) -> u64 {
    FxBuildHasher.hash_one(id)
}

impl Hash for RequestList {
    /// Without the blocks and the index, which only say how the list is stored.
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.len().hash(hasher);
        self.between(Seq(0), Seq(u64::MAX)).for_each(|request| request.hash(hasher));
        self.packed().for_each(|(_, packed)| packed.digest.hash(hasher));
    }
}

impl RequestList {
    /// Adds the request of a later entry.
    pub(crate) fn push(&mut self, seq: Seq, request: &Remembered) {
        let RequestList { blocks, index, .. } = self;
        if blocks.queue.back().is_none_or(|block| !block.takes(seq, request.stamp)) {
            blocks.queue.push_back(Block { seq, stamp: request.stamp, requests: Vec::new() });
        }
        let last = blocks.queue.len() - 1;
        let place = blocks.place(last, blocks.queue[last].requests.len());
        blocks.queue[last].push(seq, request);
        if let Some(index) = index {
            index.insert_unique(hash_of(request.id), place, |place| hash_of(blocks.at(*place).1.id));
        }
        self.len += 1;
    }

    /// Adds the digest to the request that was pushed last.
    pub(crate) fn set_last_digest(&mut self, digest: RequestDigest) {
        if let Some(last) = self.blocks.queue.back_mut().and_then(|block| block.requests.last_mut()) {
            last.digest = Some(digest);
        }
    }

    pub(crate) fn build_index(&mut self) {
        let (blocks, mut index) = (&self.blocks, HashTable::with_capacity(self.len));
        for (number, block) in blocks.queue.iter().enumerate() {
            let removed = if number == 0 { self.removed } else { 0 };
            for (position, packed) in block.requests.iter().enumerate().skip(removed) {
                let place = blocks.place(number, position);
                index.insert_unique(hash_of(packed.id), place, |place| hash_of(blocks.at(*place).1.id));
            }
        }
        self.index = Some(index);
    }

    pub(crate) fn drop_index(&mut self) {
        self.index = None;
    }

    pub(crate) fn first(&self) -> Option<(Seq, Remembered)> {
        let block = self.blocks.queue.front()?;
        Some(block.unpack(block.requests.get(self.removed)?))
    }

    pub(crate) fn last(&self) -> Option<(Seq, Remembered)> {
        let block = self.blocks.queue.back()?;
        Some(block.unpack(block.requests.last()?))
    }

    pub(crate) fn pop_first(&mut self) {
        let Some((_, first)) = self.first() else { return };
        self.forget_place(first.id, self.blocks.place(0, self.removed));
        self.removed += 1;
        if self.blocks.queue[0].requests.len() == self.removed {
            self.blocks.queue.pop_front();
            self.blocks.first = self.blocks.first.wrapping_add(1);
            self.removed = 0;
        }
    }

    pub(crate) fn pop_last(&mut self) {
        let Some((_, last)) = self.last() else { return };
        let block = self.blocks.queue.len() - 1;
        let position = self.blocks.queue[block].requests.len() - 1;
        self.forget_place(last.id, self.blocks.place(block, position));
        self.blocks.queue[block].requests.pop();
        let removed = if block == 0 { &mut self.removed } else { &mut 0 };
        if position == *removed {
            self.blocks.queue.pop_back();
            *removed = 0;
        }
    }

    fn forget_place(&mut self, id: RequestId, place: u32) {
        self.len -= 1;
        let RequestList { blocks, index: Some(index), .. } = self else { return };
        if let Ok(found) = index.find_entry(hash_of(id), |other| *other == place) {
            found.remove();
        }
        if index.capacity() > 4 * index.len() + 64 {
            index.shrink_to(2 * index.len(), |place| hash_of(blocks.at(*place).1.id));
        }
    }

    /// The request with this ID, and its digest if that is known.
    pub(crate) fn get(&self, id: RequestId) -> Option<(Remembered, Option<RequestDigest>)> {
        let (block, packed) = match &self.index {
            Some(index) => self.blocks.at(*index.find(hash_of(id), |place| self.blocks.at(*place).1.id == id)?),
            None => self.packed().find(|(_, packed)| packed.id == id)?,
        };
        Some((block.unpack(packed).1, packed.digest))
    }

    /// All requests, each with its block.
    fn packed(&self) -> impl Iterator<Item = (&Block, &Packed)> {
        let blocks = self.blocks.queue.iter();
        blocks.flat_map(|block| block.requests.iter().map(move |packed| (block, packed))).skip(self.removed)
    }

    /// The requests of the entries after `after` through `through`.
    pub(crate) fn between(&self, after: Seq, through: Seq) -> impl Iterator<Item = (Seq, Remembered)> {
        let queue = &self.blocks.queue;
        // The last block that begins before them may contain the first of them.
        let first = queue.partition_point(|block| block.seq <= after).saturating_sub(1);
        let requests = queue.range(first..).flat_map(|block| block.requests.iter().map(|packed| block.unpack(packed)));
        let requests = requests.skip(if first == 0 { self.removed } else { 0 });
        requests.skip_while(move |(seq, _)| *seq <= after).take_while(move |(seq, _)| *seq <= through)
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[derive(Clone, Debug)]
    enum Step {
        Push { after: u64, stamp: u64, replaced: bool },
        PopFirst(usize),
        PopLast,
        BuildIndex,
        DropIndex,
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        // Most requests are close to each other, but any timestamp may come.
        let stamp = prop_oneof![40 => 1_000_000..1_010_000u64, 1 => 0..2_000_000u64, 1 => any::<u64>()];
        let after = prop_oneof![40 => 1..4u64, 1 => 1..4_000u64, 1 => 1..1u64 << 40];
        let push = (after, stamp, any::<bool>());
        let push = push.prop_map(|(after, stamp, replaced)| Step::Push { after, stamp, replaced });
        let step = prop_oneof![8 => push, 1 => (1..20usize).prop_map(Step::PopFirst), 1 => Just(Step::PopLast)];
        let step = prop_oneof![200 => step, 2 => Just(Step::BuildIndex), 1 => Just(Step::DropIndex)];
        proptest::collection::vec(step, 0..1_500)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Guards against a request that is not found, so that its retry takes effect again, and against another
        /// request's answer.
        #[test]
        fn packed_requests_are_those_that_were_added(steps in steps()) {
            let (mut list, mut expected) = (RequestList::default(), VecDeque::new());
            let mut seq = Seq(0);
            for (counter, step) in (0..).zip(steps) {
                match step {
                    Step::Push { after, stamp, replaced } => {
                        seq = Seq(seq.0 + after);
                        let id = RequestId { client: counter % 3, counter };
                        let outcome = WriteOutcome { version: seq, replaced };
                        let request = Remembered { id, stamp: Stamp(stamp), outcome };
                        list.push(seq, &request);
                        expected.push_back((seq, request));
                    }
                    Step::PopFirst(count) => (0..count).for_each(|_| {
                        list.pop_first();
                        expected.pop_front();
                    }),
                    Step::PopLast => {
                        list.pop_last();
                        expected.pop_back();
                    }
                    Step::BuildIndex => list.build_index(),
                    Step::DropIndex => list.drop_index(),
                }
                prop_assert_eq!((list.first(), list.last()), (expected.front().copied(), expected.back().copied()));
            }
            prop_assert_eq!(list.len(), expected.len());
            prop_assert!(list.index.as_ref().is_none_or(|index| index.len() == expected.len()));
            prop_assert!(list.between(Seq(0), Seq(u64::MAX)).eq(expected.iter().copied()));
            for (_, request) in &expected {
                prop_assert_eq!(list.get(request.id), Some((*request, None)));
            }
            let middle = expected.get(expected.len() / 2).map_or(Seq(0), |(seq, _)| *seq);
            let after_middle = expected.iter().copied().filter(|(seq, _)| *seq > middle);
            prop_assert!(list.between(middle, Seq(u64::MAX)).eq(after_middle));
            let up_to_middle = expected.iter().copied().filter(|(seq, _)| *seq <= middle);
            prop_assert!(list.between(Seq(0), middle).eq(up_to_middle));
        }
    }

    /// Guards against memory that stays in use after a busy time.
    #[test]
    fn forgotten_requests_give_their_memory_back() {
        let mut list = RequestList::default();
        list.build_index();
        for counter in 1..=10_000 {
            let outcome = WriteOutcome { version: Seq(counter), replaced: false };
            let request = Remembered { id: RequestId { client: 1, counter }, stamp: Stamp(counter), outcome };
            list.push(Seq(counter), &request);
        }
        (0..9_999).for_each(|_| list.pop_first());
        assert_eq!((list.len(), list.blocks.queue.len()), (1, 1));
        let capacity = list.index.unwrap().capacity();
        assert!(capacity < 100, "room for {capacity} requests");
    }
}
