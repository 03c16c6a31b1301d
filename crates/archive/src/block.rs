//! The facts that an archive consists of. This is a stored format, in postcard: a change needs a new [format](crate::pack).

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::PartitionId;

/// A block is cut when it has this size.
pub(crate) const BLOCK_BYTES: usize = 1 << 20;

/// Random.
pub(crate) type Chain = u32;

/// What a block says. Positions are those that watches show.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Fact {
    /// The block has a [`Record`] for each change, in their order.
    Changes { partition: PartitionId, after: u64, through: u64 },
    /// The block has a [`Record`] for each of some keys.
    Values { partition: PartitionId, base: u64, part: u32 },
    /// The block is empty.
    Base { partition: PartitionId, base: Base },
    /// The block has a [`Point`] for each of these times.
    Points { times_ms: Vec<u64> },
}

/// All values of a partition are written. The greater of two bases is the newer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Base {
    /// Each value is as it was somewhere between these positions.
    pub(crate) through: u64,
    pub(crate) after: u64,
    /// Only later points may use it. The cluster may have lost writes since earlier ones.
    pub(crate) since_ms: u64,
    /// Random.
    pub(crate) id: u64,
    pub(crate) parts: u32,
    pub(crate) bytes: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Block {
    pub(crate) chain: Chain,
    pub(crate) fact: Fact,
    pub(crate) bytes: Vec<u8>,
}

/// A value of a key, or its deletion.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Record {
    pub key: Bytes,
    pub value: Option<Bytes>,
    pub version: u64,
    pub expiry: Expiry,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Expiry {
    Never,
    /// Milliseconds since 1970.
    At(u64),
    WithLease(u64),
}

/// One instant of the whole cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Point {
    /// Milliseconds since 1970.
    pub time_ms: u64,
    /// The newest fencing token.
    pub tokens_issued: u64,
    /// The users and settings, as the follower was given them.
    pub setup: String,
    /// By partition.
    pub(crate) positions: Vec<Position>,
    pub(crate) chain: Chain,
    /// As in [`client::Lineage`].
    pub(crate) epoch: u64,
    pub(crate) recovered_at: u64,
    pub(crate) viewleaders: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Position {
    /// No key has changed between the two. So an idle partition needs no new blocks.
    pub(crate) needed: u64,
    pub(crate) reached: u64,
}

impl Point {
    pub fn partitions(&self) -> usize {
        self.positions.len()
    }

    /// No key has a later version.
    pub fn version_max(&self) -> u64 {
        self.positions.iter().map(|position| position.reached).max().unwrap_or_default()
    }

    /// Replaces each position by what `combine` makes of it and that of `before`.
    fn relate(&mut self, before: &Point, combine: fn(u64, u64) -> u64) {
        for (own, before) in self.positions.iter_mut().zip(&before.positions) {
            *own =
                Position { needed: combine(own.needed, before.needed), reached: combine(own.reached, before.reached) };
        }
    }
}

pub(crate) fn append(item: &impl Serialize, bytes: &mut Vec<u8>) {
    *bytes = postcard::to_extend(item, std::mem::take(bytes)).expect("a vector grows");
}

pub(crate) fn decode_all<T: serde::de::DeserializeOwned>(mut bytes: &[u8]) -> Option<Vec<T>> {
    let mut all = Vec::new();
    while !bytes.is_empty() {
        let item;
        (item, bytes) = postcard::take_from_bytes(bytes).ok()?;
        all.push(item);
    }
    Some(all)
}

impl Block {
    /// A point stores its positions as differences to the one before, and no setup if that is the same.
    pub(crate) fn of_points(chain: Chain, points: &[Point]) -> Block {
        let (mut bytes, mut before) = (Vec::new(), &Point::default());
        for point in points {
            let mut stored = point.clone();
            stored.relate(before, u64::wrapping_sub);
            let setup = Some(std::mem::take(&mut stored.setup)).filter(|setup| *setup != before.setup);
            append(&(stored, setup), &mut bytes);
            before = point;
        }
        Block { chain, fact: Fact::Points { times_ms: points.iter().map(|point| point.time_ms).collect() }, bytes }
    }
}

pub(crate) fn decode_points(bytes: &[u8]) -> Option<Vec<Point>> {
    let mut before = Point::default();
    let whole = |(mut point, setup): (Point, Option<String>)| {
        point.relate(&before, u64::wrapping_add);
        point.setup = setup.unwrap_or_else(|| before.setup.clone());
        before = point.clone();
        point
    };
    Some(decode_all(bytes)?.into_iter().map(whole).collect())
}
