//! The text of a cursor: `c1_`, and then a [`Packed`] in postcard with its CRC-32C, as base64 for URLs.
//!
//! It has to fit into an HTTP header. So each partition has only one number, which combines its position and its boot ID.

use super::{Coverage, Cursor, LogPosition, ShortClusterId};
use crate::error::Error;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use types::{BootId, PartitionId, Seq};

const PREFIX: &str = "c1_";

/// Users store this: never change it.
#[derive(Serialize, Deserialize)]
struct Packed {
    cluster: Option<ShortClusterId>,
    covers: Option<Coverage>,
    lacks_values: bool,
    /// After a restore, all positions are large.
    lowest_seq: u64,
    /// Each once.
    boots: Vec<[u8; 4]>,
    /// Consecutive partitions: the first one, and for each `(seq - lowest_seq) * boots.len() + index of its boot ID`.
    stretches: Vec<(u32, Vec<u128>)>,
}

impl Packed {
    fn of(cursor: &Cursor) -> Packed {
        let Cursor { cluster, covers, lacks_values, .. } = *cursor;
        let partitions = cursor.positions.keys().filter(|_| !lacks_values);
        let positions = Vec::from_iter(partitions.filter_map(|id| Some((id.0, cursor.position(*id)?))));
        let lowest_seq = positions.iter().map(|(_, at)| at.seq.0).min().unwrap_or_default();
        let boots = Vec::from_iter(BTreeSet::from_iter(positions.iter().map(|(_, at)| at.boot)));
        let number = |(_, at): &(u32, LogPosition)| {
            let index = boots.partition_point(|boot| *boot < at.boot);
            u128::from(at.seq.0 - lowest_seq) * boots.len() as u128 + index as u128
        };
        let stretches = positions.chunk_by(|one, next| next.0 - one.0 == 1);
        let stretches = stretches.map(|stretch| (stretch[0].0, stretch.iter().map(number).collect())).collect();
        let boots = boots.iter().map(|boot| boot.0.to_be_bytes()).collect();
        Packed { cluster, covers, lacks_values, lowest_seq, boots, stretches }
    }

    fn unpack(self) -> Option<Cursor> {
        let Packed { cluster, covers, lacks_values, lowest_seq, boots, stretches } = self;
        let mut cursor = Cursor { cluster, covers, lacks_values, ..Cursor::default() };
        for (first, numbers) in stretches {
            for (partition, number) in (first..=u32::MAX).zip(numbers) {
                let above_lowest = u64::try_from(number.checked_div(boots.len() as u128)?).ok()?;
                let boot = BootId(u32::from_be_bytes(boots[(number % boots.len() as u128) as usize]));
                let seq = Seq(lowest_seq.checked_add(above_lowest)?);
                cursor.extend([(PartitionId(partition), LogPosition { seq, boot })]);
            }
        }
        Some(cursor)
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = postcard::to_stdvec(&Packed::of(self)).map_err(|_| fmt::Error)?;
        bytes.extend(crc32c::crc32c(&bytes).to_be_bytes());
        write!(f, "{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))
    }
}

/// Also reads the texts that releases 0.6 and 0.7 have given out.
impl FromStr for Cursor {
    type Err = Error;

    fn from_str(text: &str) -> Result<Cursor, Error> {
        let cursor = [packed, python_0_7, file_0_7, event_id_0_7].into_iter().find_map(|read| read(text.trim()));
        let why = "the cursor is damaged, or of a later version; start again from the current values";
        cursor.ok_or_else(|| Error::Invalid(why.to_owned()))
    }
}

fn packed(text: &str) -> Option<Cursor> {
    let bytes = URL_SAFE_NO_PAD.decode(text.strip_prefix(PREFIX)?).ok()?;
    let (bytes, _) = bytes.split_last_chunk().filter(|(bytes, sum)| crc32c::crc32c(bytes).to_be_bytes() == **sum)?;
    postcard::from_bytes::<Packed>(bytes).ok()?.unpack()
}

/// `3:7,4:0`
fn python_0_7(text: &str) -> Option<Cursor> {
    let position = |part: &str| {
        let (partition, seq) = part.split_once(':')?;
        Some((PartitionId(partition.parse().ok()?), Seq(seq.parse().ok()?)))
    };
    text.split(',').map(position).collect::<Option<Vec<_>>>().map(Cursor::at)
}

/// `{"3":7,"4":0}`
fn file_0_7(text: &str) -> Option<Cursor> {
    let positions: BTreeMap<u32, u64> = serde_json::from_str(text).ok()?;
    Some(Cursor::at(positions.into_iter().map(|(partition, seq)| (PartitionId(partition), Seq(seq)))))
}

/// `0000abcd-3-7.0`: the cluster, the first partition and the positions, in hexadecimal.
fn event_id_0_7(text: &str) -> Option<Cursor> {
    let [cluster, first, seqs] = Vec::from_iter(text.split('-')).try_into().ok()?;
    let seqs: Vec<Seq> =
        seqs.split('.').map(|seq| u64::from_str_radix(seq, 16).ok().map(Seq)).collect::<Option<_>>()?;
    let partitions = (u32::from_str_radix(first, 16).ok()?..=u32::MAX).map(PartitionId);
    let cluster = Some(u32::from_str_radix(cluster, 16).ok()?.to_be_bytes());
    Some(Cursor { cluster, ..Cursor::at(partitions.zip(seqs)) })
}
