//! Which grants of locks have ended, so that partitions can forget old fencing tokens.

use crate::encoding::{MalformedBatch, put_varint, take_varint};
use crate::ids::FencingToken;
use crate::limits::LOCK_CLAIMS_MAX;
use crate::protocol_level::ProtocolLevel;
use bytes::{Buf, Bytes, BytesMut};

/// A statement of the viewleaders: "All grants up to token `through` have ended, except those in `held`."
///
/// A grant that has ended never begins again. So the statement stays true, however old it is. The grants in `held` may have
/// ended since.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct EndedGrants {
    through: FencingToken,
    /// In ascending order. All are at most `through`.
    held: Vec<FencingToken>,
}

impl EndedGrants {
    /// The most tokens in `held`: all locks that a cluster can hold.
    pub const HELD_MAX: usize = LOCK_CLAIMS_MAX;
    /// Release 0.7 takes a stored statement with more for damage.
    const HELD_MAX_0_7: usize = 4096;

    /// The statement about all tokens up to `through`, or up to a lower one if more than [`EndedGrants::HELD_MAX`] are held.
    pub fn new(through: FencingToken, held: impl IntoIterator<Item = FencingToken>) -> EndedGrants {
        let is_covered = |token: &FencingToken| token.0 > 0 && *token <= through;
        let mut held: Vec<FencingToken> = held.into_iter().filter(is_covered).collect();
        held.sort_unstable();
        held.dedup();
        EndedGrants { through, held }.with_at_most(EndedGrants::HELD_MAX)
    }

    /// As much of the statement as all servers at this level can read.
    #[must_use]
    pub fn at_level(self, level: ProtocolLevel) -> EndedGrants {
        if level >= ProtocolLevel::V0_8 { self } else { self.with_at_most(EndedGrants::HELD_MAX_0_7) }
    }

    fn with_at_most(mut self, held_max: usize) -> EndedGrants {
        if let Some(first_left_out) = self.held.get(held_max) {
            self.through = FencingToken(first_left_out.0 - 1);
            self.held.truncate(held_max);
        }
        self
    }

    /// The last token that this statement is about.
    pub fn through(&self) -> FencingToken {
        self.through
    }

    /// The tokens up to `through` that still held a lock.
    pub fn held(&self) -> &[FencingToken] {
        &self.held
    }

    /// Whether the grant with this token is known to have ended.
    pub fn contains(&self, token: FencingToken) -> bool {
        token <= self.through && self.held.binary_search(&token).is_err()
    }

    /// Everything that either statement says.
    pub fn union(&self, other: &EndedGrants) -> EndedGrants {
        let held = self.held.iter().chain(&other.held).copied();
        let has_not_ended = |token: &FencingToken| !self.contains(*token) && !other.contains(*token);
        EndedGrants::new(self.through.max(other.through), held.filter(has_not_ended))
    }

    /// Encodes the statement as LEB128 varints: `through`, then for each held token its distance from the one before.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(10 + 2 * self.held.len());
        put_varint(&mut out, self.through.0);
        let mut before = 0;
        for token in &self.held {
            put_varint(&mut out, token.0 - before);
            before = token.0;
        }
        out.freeze()
    }

    /// Decodes what [`EndedGrants::encode`] wrote.
    ///
    /// # Errors
    /// [`MalformedBatch`] for anything else.
    pub fn decode(mut stored: Bytes) -> Result<EndedGrants, MalformedBatch> {
        let through = FencingToken(take_varint(&mut stored)?);
        let (mut held, mut before) = (Vec::new(), 0u64);
        while stored.has_remaining() {
            let distance = take_varint(&mut stored)?;
            let token = before.checked_add(distance).filter(|token| distance > 0 && *token <= through.0);
            before = token.ok_or(MalformedBatch("held fencing tokens out of order"))?;
            held.push(FencingToken(before));
            if held.len() > EndedGrants::HELD_MAX {
                return Err(MalformedBatch("too many held fencing tokens"));
            }
        }
        Ok(EndedGrants { through, held })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grants(through: u64, held: &[u64]) -> EndedGrants {
        EndedGrants::new(FencingToken(through), held.iter().copied().map(FencingToken))
    }

    /// Guards against an encoder and a decoder that disagree. A partition whose statement can't be decoded is damaged.
    #[test]
    fn an_encoded_statement_decodes_to_the_same_statement() {
        for statement in [
            grants(0, &[]),
            grants(5, &[0, 3]),
            grants(7, &[]),
            grants(900, &[900, 1, 300]),
            grants(u64::MAX, &[u64::MAX]),
        ] {
            assert_eq!(EndedGrants::decode(statement.encode()), Ok(statement));
        }
        for malformed in [&[][..], &[5, 0], &[5, 3, 3], &[0x80]] {
            EndedGrants::decode(Bytes::copy_from_slice(malformed)).unwrap_err();
        }
    }

    /// Guards against a statement that takes back what an earlier one has said.
    #[test]
    fn the_union_of_two_statements_says_what_either_says() {
        let statements = [grants(0, &[]), grants(5, &[2, 4]), grants(5, &[4]), grants(9, &[4, 7]), grants(3, &[2])];
        for (one, other) in statements.iter().flat_map(|one| statements.iter().map(move |other| (one, other))) {
            let union = one.union(other);
            for token in (1..12).map(FencingToken) {
                assert_eq!(union.contains(token), one.contains(token) || other.contains(token), "{one:?} {other:?}");
            }
        }
    }

    /// Guards against a statement that release 0.7 can't read, against one that leaves out a held lock, and against ended grants
    /// that no statement covers.
    #[test]
    fn a_statement_about_many_held_locks_covers_fewer_tokens_at_level_0_7() {
        let most = EndedGrants::HELD_MAX_0_7 as u64;
        let held = |count: u64| (1..=count).map(|number| FencingToken(2 * number));
        let at = |level, count| EndedGrants::new(FencingToken(1_000_000), held(count)).at_level(level);
        let of_all_locks = at(ProtocolLevel::V0_8, LOCK_CLAIMS_MAX as u64);
        assert_eq!(of_all_locks.through(), FencingToken(1_000_000));
        assert_eq!(EndedGrants::decode(of_all_locks.encode()), Ok(of_all_locks));
        assert_eq!(at(ProtocolLevel::V0_7, most).through(), FencingToken(1_000_000));
        let statement = at(ProtocolLevel::V0_7, most + 9);
        assert_eq!((statement.through(), statement.held().len()), (FencingToken(2 * most + 1), most as usize));
        assert!(
            held(most + 9).all(|token| !statement.contains(token)) && statement.contains(FencingToken(2 * most + 1))
        );
    }
}
