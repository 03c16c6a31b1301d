//! The facts that an archive consists of. This is a stored format, in postcard: a change needs a new [format](crate::pack).

use crate::continuity::ViewleaderProcesses;
use crate::moment::Moment;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use types::PartitionId;

/// The random ID of a chain.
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
    /// The block has a [`Point`] with its viewleader processes for each of these moments.
    Points { moments: Vec<Moment> },
}

impl Fact {
    /// The moments of the block's points. Empty for other blocks.
    pub(crate) fn moments(&self) -> Vec<Moment> {
        match self {
            Fact::Times { times_ms } => times_ms.iter().copied().map(Moment::of_time).collect(),
            Fact::Points { moments } => moments.clone(),
            Fact::Changes { .. } | Fact::Values { .. } | Fact::Base { .. } => Vec::new(),
        }
    }

    /// `None` for points, which concern all partitions.
    pub(crate) fn partition(&self) -> Option<PartitionId> {
        match *self {
            Fact::Changes { partition, .. } | Fact::Values { partition, .. } | Fact::Base { partition, .. } => {
                Some(partition)
            }
            Fact::Times { .. } | Fact::Points { .. } => None,
        }
    }
}

/// A complete copy of a partition's values. Of two bases, the greater is the newer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(crate) struct Base {
    /// Each value was read at some position from `after` to `through`.
    pub(crate) through: u64,
    pub(crate) after: u64,
    /// Only points with a later stamp may use this base. The cluster may have lost writes since an earlier point.
    pub(crate) since: u64,
    /// A random number, by which each [`Fact::Values`] names its base.
    pub(crate) id: u64,
    /// The number of blocks that hold the values.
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
    /// The users and settings, as the archiver was given them.
    pub setup: String,
    /// By partition.
    pub(crate) positions: Vec<Position>,
    pub(crate) chain: Chain,
    /// This field and the next two are those of [`client::Lineage`].
    pub(crate) epoch: u64,
    pub(crate) recovered_at: u64,
    pub(crate) viewleaders: Vec<String>,
    /// This field and the next are those of [`Moment`]. They are stored in the block's fact.
    #[serde(skip)]
    pub(crate) stamp: u64,
    #[serde(skip)]
    pub(crate) uptime_ms: u64,
    #[serde(skip)]
    pub(crate) processes: ViewleaderProcesses,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Position {
    /// A restore needs the changes up to here. No key has changed from here to `reached`, so an idle partition needs no new blocks.
    pub(crate) needed: u64,
    /// The partition's position at the point's instant.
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

    /// Replaces each position by `combine(own position, position in before)`.
    pub(crate) fn combine_positions(&mut self, before: &Point, combine: fn(u64, u64) -> u64) {
        for (own, before) in self.positions.iter_mut().zip(&before.positions) {
            own.needed = combine(own.needed, before.needed);
            own.reached = combine(own.reached, before.reached);
        }
    }
}

pub(crate) fn append(item: &impl Serialize, bytes: &mut Vec<u8>) {
    // postcard takes the vector by value, and gives it back.
    let buffer = std::mem::take(bytes);
    *bytes = postcard::to_extend(item, buffer).expect("a vector grows");
}

pub(crate) fn decode_all<T: serde::de::DeserializeOwned>(mut bytes: &[u8]) -> Option<Vec<T>> {
    let mut all = Vec::new();
    while !bytes.is_empty() {
        let (item, rest) = postcard::take_from_bytes(bytes).ok()?;
        all.push(item);
        bytes = rest;
    }
    Some(all)
}

impl Block {
    /// Each point stores its positions as differences from the previous point, and its setup only if that has changed.
    pub(crate) fn of_points(chain: Chain, points: &[Point]) -> Block {
        let mut bytes = Vec::new();
        let mut before = &Point::default();
        for point in points {
            let mut stored = Point { setup: String::new(), ..point.clone() };
            stored.combine_positions(before, u64::wrapping_sub);
            let new_setup = if point.setup == before.setup { None } else { Some(&point.setup) };
            append(&(stored, new_setup, &point.processes.0), &mut bytes);
            before = point;
        }
        let moments = points.iter().map(Point::moment).collect();
        Block { chain, fact: Fact::Points { moments }, bytes }
    }
}

/// The reverse of [`Block::of_points`]. `None` if the bytes are damaged.
pub(crate) fn decode_points(fact: &Fact, bytes: &[u8]) -> Option<Vec<Point>> {
    let stored: Vec<(Point, Option<String>, Vec<u64>)> = match fact {
        Fact::Times { .. } => {
            // The first format has no list of processes. Viewleaders of that version count as the process 0.
            let stored: Vec<(Point, Option<String>)> = decode_all(bytes)?;
            stored.into_iter().map(|(point, new_setup)| (point, new_setup, vec![0])).collect()
        }
        _ => decode_all(bytes)?,
    };
    let mut points: Vec<Point> = Vec::with_capacity(stored.len());
    for ((mut point, new_setup, processes), moment) in stored.into_iter().zip(fact.moments()) {
        let before = points.last();
        if let Some(before) = before {
            point.combine_positions(before, u64::wrapping_add);
        }
        point.setup = match (new_setup, before) {
            (Some(setup), _) => setup,
            (None, Some(before)) => before.setup.clone(),
            (None, None) => String::new(),
        };
        point.stamp = moment.stamp;
        point.uptime_ms = moment.uptime_ms;
        point.processes = ViewleaderProcesses(processes);
        points.push(point);
    }
    Some(points)
}
