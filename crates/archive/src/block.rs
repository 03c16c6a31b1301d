//! The facts that an archive consists of. This is a stored format, in postcard: a change needs a new [format](crate::pack).

use crate::continuity::Witnesses;
use crate::moment::Moment;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::PartitionId;

/// Random.
pub(crate) type Chain = u32;

/// What a block says. Positions are those that watches show.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) enum Fact {
    /// The block has a [`Record`] for each change, in their order.
    Changes { partition: PartitionId, after: u64, through: u64 },
    /// The block has a [`Record`] for each of some keys.
    Values { partition: PartitionId, base: u64, part: u32 },
    /// The block is empty.
    Base { partition: PartitionId, base: Base },
    /// The block has a [`Point`] for each of these times. Only the first format has it.
    Times { times_ms: Vec<u64> },
    /// The block has a [`Point`] with its witnesses for each of these moments.
    Points { moments: Vec<Moment> },
}

impl Fact {
    /// Of its points.
    pub(crate) fn moments(&self) -> Vec<Moment> {
        match self {
            Fact::Times { times_ms } => times_ms.iter().copied().map(Moment::of_time).collect(),
            Fact::Points { moments } => moments.clone(),
            Fact::Changes { .. } | Fact::Values { .. } | Fact::Base { .. } => Vec::new(),
        }
    }

    /// `None` for points, which concern all.
    pub(crate) fn partition(&self) -> Option<PartitionId> {
        match *self {
            Fact::Changes { partition, .. } | Fact::Values { partition, .. } | Fact::Base { partition, .. } => {
                Some(partition)
            }
            Fact::Times { .. } | Fact::Points { .. } => None,
        }
    }
}

/// All values of a partition are written. The greater of two bases is the newer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Base {
    /// Each value is as it was somewhere between these positions.
    pub(crate) through: u64,
    pub(crate) after: u64,
    /// Only points with a later stamp may use it. The cluster may have lost writes since earlier ones.
    pub(crate) since: u64,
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
    /// As in [`Moment`]. The block's fact has these two.
    #[serde(skip)]
    pub(crate) stamp: u64,
    #[serde(skip)]
    pub(crate) uptime_ms: u64,
    #[serde(skip)]
    pub(crate) witnesses: Witnesses,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Position {
    /// No key has changed between the two. So an idle partition needs no new blocks.
    pub(crate) needed: u64,
    pub(crate) reached: u64,
}

impl Point {
    pub(crate) fn at(Moment { stamp, time_ms, uptime_ms }: Moment) -> Point {
        Point { stamp, time_ms, uptime_ms, ..Point::default() }
    }

    pub(crate) fn moment(&self) -> Moment {
        Moment { stamp: self.stamp, time_ms: self.time_ms, uptime_ms: self.uptime_ms }
    }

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
            append(&(stored, setup, &point.witnesses.0), &mut bytes);
            before = point;
        }
        Block { chain, fact: Fact::Points { moments: points.iter().map(Point::moment).collect() }, bytes }
    }
}

pub(crate) fn decode_points(fact: &Fact, bytes: &[u8]) -> Option<Vec<Point>> {
    let stored: Vec<(Point, Option<String>, Vec<u64>)> = match fact {
        // Viewleaders of that version count as the process 0.
        Fact::Times { .. } => decode_all(bytes)?.into_iter().map(|(point, setup)| (point, setup, vec![0])).collect(),
        _ => decode_all(bytes)?,
    };
    let mut points: Vec<Point> = Vec::with_capacity(stored.len());
    for ((mut point, setup, witnesses), moment) in stored.into_iter().zip(fact.moments()) {
        if let Some(before) = points.last() {
            point.relate(before, u64::wrapping_add);
        }
        point.setup = setup.or_else(|| Some(points.last()?.setup.clone())).unwrap_or_default();
        points.push(Point {
            stamp: moment.stamp,
            uptime_ms: moment.uptime_ms,
            witnesses: Witnesses(witnesses),
            ..point
        });
    }
    Some(points)
}
