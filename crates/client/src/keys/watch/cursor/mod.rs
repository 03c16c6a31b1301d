//! P84 (cursors know their history): where a watch can continue, and which watches may.
//!
//! The client checks the cluster and the keys here. The primaries check the history, because only their logs show it.

mod text;

use super::target::WatchTarget;
use crate::error::Error;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use types::{BootId, ClusterId, PartitionCount, PartitionId, Seq};

/// A position in the log of a partition, with the boot ID of the primary that has given it out.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct LogPosition {
    /// All changes up to this one were reported.
    pub seq: Seq,
    /// Tells this position from the same one in another history.
    pub boot: BootId,
}

/// How far a watch or a list has come. Store it with `to_string`, and read it with `parse`. Python, `dhtctl` and HTTP have the same text.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Cursor {
    /// By partition: all changes up to this one were reported.
    pub positions: BTreeMap<PartitionId, Seq>,
    boots: BTreeMap<PartitionId, BootId>,
    cluster: Option<ShortClusterId>,
    covers: Option<Coverage>,
    pub(super) lacks_values: bool,
}

/// The first bytes of a cluster's ID, which are random.
type ShortClusterId = [u8; 4];

fn shorten(cluster: ClusterId) -> ShortClusterId {
    ((cluster.0 >> 96) as u32).to_be_bytes()
}

/// Stands for a key or a prefix of any length.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Coverage {
    is_prefix: bool,
    length: usize,
    checksum: [u8; 4],
}

impl Coverage {
    fn new(is_prefix: bool, bytes: &[u8]) -> Coverage {
        Coverage { is_prefix, length: bytes.len(), checksum: crc32c::crc32c(bytes).to_be_bytes() }
    }

    fn of(target: &WatchTarget) -> Coverage {
        match target {
            WatchTarget::Key(key) => Coverage::new(false, key),
            WatchTarget::Prefix(prefix) => Coverage::new(true, prefix),
        }
    }

    fn includes(self, target: &WatchTarget) -> bool {
        let is_own_prefix = |head: &[u8]| self == Coverage::new(true, head);
        self == Coverage::of(target) || target.names().get(..self.length).is_some_and(is_own_prefix)
    }
}

impl Cursor {
    /// A cursor for these keys of this cluster, without positions yet.
    pub fn new(cluster: ClusterId, target: &WatchTarget) -> Cursor {
        Cursor { cluster: Some(shorten(cluster)), covers: Some(Coverage::of(target)), ..Cursor::default() }
    }

    /// Bare positions, such as the version of a key. A watch refuses them only if they lack a partition, or lie beyond its log.
    pub fn at(positions: impl IntoIterator<Item = (PartitionId, Seq)>) -> Cursor {
        Cursor { positions: positions.into_iter().collect(), ..Cursor::default() }
    }

    /// The position in one partition.
    pub fn position(&self, partition: PartitionId) -> Option<LogPosition> {
        let seq = *self.positions.get(&partition)?;
        Some(LogPosition { seq, boot: self.boots.get(&partition).copied().unwrap_or_default() })
    }

    /// Whether its watch had not reported all current values yet.
    pub fn lacks_values(&self) -> bool {
        self.lacks_values
    }

    /// The cursor with which a watch of `target` begins. That may be a part of the keys that this cursor is for.
    ///
    /// # Errors
    /// [`Error::Compacted`] if it is of another cluster, and [`Error::Invalid`] if it is for other keys.
    pub fn fitted(&self, cluster: ClusterId, count: PartitionCount, target: &WatchTarget) -> Result<Cursor, Error> {
        if self.cluster.is_some_and(|own| own != shorten(cluster)) {
            let message = "the cursor is of another cluster; start again from the current values".to_owned();
            return Err(Error::Compacted { message });
        }
        let partitions = || self.positions.keys().copied();
        let fits = match self.covers {
            Some(covers) => covers.includes(target),
            None => partitions().eq(target.partitions(count)) || partitions().eq(count.ids()),
        };
        if !fits {
            let advice = "watch the same keys as before, or start again from the current values";
            return Err(Error::Invalid(format!("the cursor is not for these keys; {advice}")));
        }
        let mut fitted = Cursor { lacks_values: self.lacks_values, ..Cursor::new(cluster, target) };
        if !self.lacks_values {
            fitted.extend(target.partitions(count).filter_map(|id| Some((id, self.position(id)?))));
        }
        Ok(fitted)
    }
}

/// Sets positions.
impl Extend<(PartitionId, LogPosition)> for Cursor {
    fn extend<All: IntoIterator<Item = (PartitionId, LogPosition)>>(&mut self, positions: All) {
        for (partition, LogPosition { seq, boot }) in positions {
            self.positions.insert(partition, seq);
            self.boots.insert(partition, boot);
        }
    }
}

#[cfg(test)]
mod tests;
