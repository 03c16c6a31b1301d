//! Which partition a key belongs to. The SHA-1 hash of a key is its position on a ring of 2^160 positions; each
//! partition holds an equal arc of the ring.

use crate::ids::PartitionId;
use crate::limits::PARTITIONS_MAX;
use serde::{Deserialize, Serialize};
use sha1::{Digest, Sha1};
use std::fmt;

/// The SHA-1 hash of a key as a big-endian number. The hash only spreads keys evenly and has no role in security.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position(pub [u8; 20]);

impl Position {
    /// Hashes `key`.
    pub fn of_key(key: &[u8]) -> Position {
        Position(Sha1::digest(key).into())
    }

    /// The partition that holds this position, given by its top log2(`count`) bits.
    pub fn partition(&self, count: PartitionCount) -> PartitionId {
        let top = u32::from_be_bytes([self.0[0], self.0[1], self.0[2], self.0[3]]);
        // With one partition this shifts by 32, which would overflow a u32.
        PartitionId((u64::from(top) >> (32 - count.bits())) as u32)
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// How keys are divided among the partitions of a cluster. Fixed when the cluster is created.
///
/// There is a power of two of partitions, from 1 to 65,536. In clusters with *hash tags*, only the part of a key inside
/// its first `{…}` counts, so clients can keep related keys in one partition: `{user:7}:name` and `{user:7}:mail`. A key
/// without such a part, or with an empty one, counts as a whole. Clusters that version 0.1 has founded have no hash tags.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(try_from = "u32", into = "u32")]
pub struct PartitionCount {
    count: u32,
    has_hash_tags: bool,
}

/// Set in the number that stands for a cluster with hash tags.
const HASH_TAGS: u32 = 1 << 31;

impl PartitionCount {
    /// Without hash tags. `None` unless `count` is a power of two within the limit.
    pub fn new(count: u32) -> Option<PartitionCount> {
        let is_possible = count.is_power_of_two() && count <= PARTITIONS_MAX;
        is_possible.then_some(PartitionCount { count, has_hash_tags: false })
    }

    /// The same number of partitions, with hash tags.
    pub fn with_hash_tags(self) -> PartitionCount {
        PartitionCount { has_hash_tags: true, ..self }
    }

    /// Whether only a part of some keys decides where they belong.
    pub fn has_hash_tags(self) -> bool {
        self.has_hash_tags
    }

    /// The number of partitions.
    pub fn get(self) -> u32 {
        self.count
    }

    /// The number of leading bits of a position that select the partition.
    pub fn bits(self) -> u32 {
        self.count.trailing_zeros()
    }

    /// All partitions in ascending order.
    pub fn ids(self) -> impl Iterator<Item = PartitionId> {
        (0..self.count).map(PartitionId)
    }

    /// The position that decides where `key` belongs.
    pub fn position_of(self, key: &[u8]) -> Position {
        Position::of_key(if self.has_hash_tags { hash_tag(key) } else { key })
    }

    /// The partition that `key` belongs to.
    pub fn partition_of(self, key: &[u8]) -> PartitionId {
        self.position_of(key).partition(self)
    }

    /// The hash tag that all keys with this prefix have, if the prefix contains a whole one and the cluster has hash tags.
    pub fn tag_of_prefix(self, prefix: &[u8]) -> Option<&[u8]> {
        Some(hash_tag(prefix)).filter(|tag| self.has_hash_tags && tag.len() < prefix.len())
    }

    /// The partitions that can have keys with this prefix: one if it contains a whole hash tag, otherwise all.
    pub fn partitions_of_prefix(self, prefix: &[u8]) -> impl Iterator<Item = PartitionId> + use<> {
        let only = self.tag_of_prefix(prefix).map(|_| self.partition_of(prefix).0);
        only.map_or(0..self.get(), |only| only..only + 1).map(PartitionId)
    }
}

/// The part inside the first `{…}`, or the whole key.
fn hash_tag(key: &[u8]) -> &[u8] {
    let inside = key.iter().position(|byte| *byte == b'{').map_or(&[][..], |start| &key[start + 1..]);
    match inside.iter().position(|byte| *byte == b'}') {
        None | Some(0) => key,
        Some(end) => &inside[..end],
    }
}

impl TryFrom<u32> for PartitionCount {
    type Error = &'static str;

    fn try_from(number: u32) -> Result<Self, Self::Error> {
        let count = PartitionCount::new(number & !HASH_TAGS);
        let count = count.ok_or("the number of partitions is a power of two from 1 to 65536")?;
        Ok(if number & HASH_TAGS == 0 { count } else { count.with_hash_tags() })
    }
}

impl From<PartitionCount> for u32 {
    fn from(PartitionCount { count, has_hash_tags }: PartitionCount) -> u32 {
        if has_hash_tags { count | HASH_TAGS } else { count }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against using the wrong bits, and against a shift overflow with one partition.
    #[test]
    fn the_top_bits_of_a_position_select_the_partition() {
        let position = Position::of_key(b"abc"); // a9993e36…
        let of = |count| position.partition(PartitionCount::new(count).unwrap());
        assert_eq!(of(1), PartitionId(0));
        assert_eq!(of(2), PartitionId(1));
        assert_eq!(of(256), PartitionId(0xa9));
        assert_eq!(of(65_536), PartitionId(0xa999));
    }

    /// Guards against related keys in different partitions, and against keys that move when a cluster is upgraded.
    #[test]
    fn the_part_in_braces_decides() {
        let plain = PartitionCount::new(65_536).unwrap();
        let tagged = plain.with_hash_tags();
        for (key, part) in [
            ("{user:7}:name", "user:7"),
            ("mail:{user:7}", "user:7"),
            ("a{b}{c}", "b"),
            ("a{b{c}}", "b{c"),
            ("a{}{c}", "a{}{c}"),
            ("a{b", "a{b"),
            ("a}b{c}", "c"),
            ("plain", "plain"),
        ] {
            assert_eq!(tagged.partition_of(key.as_bytes()), plain.partition_of(part.as_bytes()), "{key}");
        }
        assert_ne!(plain.partition_of(b"{a}"), plain.partition_of(b"a"));
        for count in [plain, tagged] {
            assert_eq!(PartitionCount::try_from(u32::from(count)), Ok(count));
        }
    }

    #[test]
    fn counts_must_be_powers_of_two() {
        for count in [0, 3, 255, 131_072, u32::MAX] {
            assert_eq!(PartitionCount::new(count), None, "{count}");
        }
    }
}
