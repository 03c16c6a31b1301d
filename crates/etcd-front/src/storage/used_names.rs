//! P36 (etcd namespaces): one key of a fixed size remembers the names of all removed namespaces, so that their heads can go.
//!
//! It is a Bloom filter. It never misses a name that was used. It takes a new name for a used one in one case of 200 after 10,000
//! removals, and more often later. That only makes the new namespace begin at a high revision.

use super::error::Error;
use super::name::Name;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use client::PutOutcome;
use serde::{Deserialize, Serialize};
use store::Store;
use types::namespaces::USED_NAMES;
use types::{Condition, ErrorCode, Position};

const FILTER_BYTES: usize = 16 << 10;
const BITS_PER_NAME: usize = 4;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct UsedNames {
    /// The highest revision of a removed namespace.
    revision: i64,
    filter: Vec<u8>,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    revision: i64,
    /// In Base64.
    filter: String,
}

/// The bytes of the filter that stand for a name, each with the mask of its bit.
fn bits_of(name: &Name) -> impl Iterator<Item = (usize, u8)> {
    let Position(hash) = Position::of_key(name.to_string().as_bytes());
    (0..BITS_PER_NAME).map(move |index| {
        let bit = u32::from_be_bytes(hash.as_chunks().0[index]) as usize;
        (bit / 8 % FILTER_BYTES, 1 << (bit % 8))
    })
}

impl UsedNames {
    fn none() -> UsedNames {
        UsedNames { revision: 1, filter: vec![0; FILTER_BYTES] }
    }

    pub(super) fn all() -> UsedNames {
        UsedNames { revision: 1, filter: vec![u8::MAX; FILTER_BYTES] }
    }

    pub(super) fn one(name: &Name, revision: i64) -> UsedNames {
        let mut names = UsedNames { revision, ..UsedNames::none() };
        bits_of(name).for_each(|(byte, mask)| names.filter[byte] |= mask);
        names
    }

    /// A damaged value may have had any name.
    pub(super) fn decode(value: &[u8]) -> UsedNames {
        let decoded = serde_json::from_slice(value).ok().and_then(|Stored { revision, filter }| {
            Some(UsedNames { revision, filter: BASE64_STANDARD.decode(filter).ok()? })
        });
        let is_plausible = |names: &UsedNames| {
            names.filter.len() == FILTER_BYTES && (1..=crate::machine::NUMBER_MAX).contains(&names.revision)
        };
        decoded.filter(is_plausible).unwrap_or_else(UsedNames::all)
    }

    fn encode(&self) -> Bytes {
        let stored = Stored { revision: self.revision, filter: BASE64_STANDARD.encode(&self.filter) };
        serde_json::to_vec(&stored).expect("it has only a number and text").into()
    }

    /// No removed namespace of this name had a later revision. `None` if there was no such namespace.
    pub(super) fn last_revision(&self, name: &Name) -> Option<i64> {
        bits_of(name).all(|(byte, mask)| self.filter[byte] & mask != 0).then_some(self.revision)
    }

    fn and(&self, other: &UsedNames) -> UsedNames {
        let filter = self.filter.iter().zip(&other.filter).map(|(own, other)| own | other).collect();
        UsedNames { revision: self.revision.max(other.revision), filter }
    }

    /// The stored names, and the condition that their key has not changed since.
    async fn read(store: &Store) -> Result<(UsedNames, Condition), client::Error> {
        Ok(match store.get(USED_NAMES.into()).await? {
            Some(found) => (UsedNames::decode(&found.value), Condition::Version(found.version)),
            None => (UsedNames::none(), Condition::Absent),
        })
    }

    /// The name's [last revision](UsedNames::last_revision), and the condition under which that still holds.
    pub(super) async fn look_up(store: &Store, name: &Name) -> Result<(Option<i64>, Option<Condition>), Error> {
        match UsedNames::read(store).await {
            Ok((names, unchanged)) => Ok((names.last_revision(name), Some(unchanged))),
            // Only a node of 0.7 refuses an operator, and the key doesn't exist while such a node runs. Other users can't write heads.
            Err(client::Error::NotDone { code: ErrorCode::Refused, .. }) => Ok((None, None)),
            Err(error) => Err(error.into()),
        }
    }

    /// Adds these names to the stored ones.
    pub(super) async fn store(&self, store: &Store) -> Result<(), Error> {
        loop {
            let (stored, unchanged) = UsedNames::read(store).await?;
            let all = stored.and(self);
            if all == stored
                || matches!(store.put(USED_NAMES.into(), all.encode(), unchanged).await?, PutOutcome::Done(_))
            {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(number: i64) -> Name {
        format!("run-{number}").parse().unwrap()
    }

    /// Guards against a name that repeats its revisions, and against new names that don't begin at 1.
    #[test]
    fn every_used_name_is_known_and_few_others() {
        let mut names = UsedNames::none();
        for number in 1..=10_000 {
            bits_of(&name(number)).for_each(|(byte, mask)| names.filter[byte] |= mask);
        }
        let names = UsedNames::decode(&names.and(&UsedNames::one(&name(0), 77)).encode());
        assert!((0..=10_000).all(|number| names.last_revision(&name(number)) == Some(77)));
        let mistaken = (10_001..=20_000).filter(|number| names.last_revision(&name(*number)).is_some()).count();
        assert!(mistaken < 80, "{mistaken}");
    }

    /// Guards against a change of the hash: the stored bits would then stand for other names.
    #[test]
    fn a_name_keeps_its_bits() {
        // SHA-1 of "abc" begins a9993e36 4706816a ba3e2571 7850c26c.
        let bits = [0x1_3e36, 0x0_816a, 0x0_2571, 0x0_c26c].map(|bit: usize| (bit / 8, 1 << (bit % 8)));
        assert_eq!(Vec::from_iter(bits_of(&"abc".parse().unwrap())), bits);
    }

    #[test]
    fn a_damaged_value_has_every_name() {
        for value in ["", "{}", r#"{"revision":5,"filter":"AAAA"}"#] {
            assert_eq!(UsedNames::decode(value.as_bytes()).last_revision(&name(1)), Some(1));
        }
    }
}
