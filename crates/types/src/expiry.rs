//! Expiry records: a hidden record beside each key that has a time to live or a lease.
//!
//! A client says how long a value lives. The storage node that carries out the request turns this into a time, so that the
//! next primary goes on counting where the last one stopped.

use crate::encoding::{MalformedBatch, put_varint, take_varint};
use crate::ids::{LeaseId, Seq};
use crate::limits::TTL_MAX;
use bytes::{Buf, Bytes, BytesMut};

/// How long a value lives.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Lifetime {
    /// A number of milliseconds, from 1 to [`TTL_MAX`](crate::limits::TTL_MAX). If a record contains it, each primary
    /// counts from its takeover.
    Milliseconds(u64),
    /// As long as this lease exists. A value with an unknown or ended lease is deleted immediately.
    Lease(LeaseId),
    /// Until this time, in milliseconds since 1970. See [`Lifetime::until`].
    Until(u64),
}

const TTL_MAX_MS: u64 = TTL_MAX.as_millis() as u64;

impl From<std::time::Duration> for Lifetime {
    fn from(ttl: std::time::Duration) -> Lifetime {
        Lifetime::Milliseconds(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX))
    }
}

impl Lifetime {
    /// Until a time in milliseconds since 1970.
    pub fn until(time_ms: u64) -> Lifetime {
        // Smaller numbers are durations when they are stored. All of these times have passed anyway.
        Lifetime::Until(time_ms.max(TTL_MAX_MS + 1))
    }

    /// Begins to count: a duration becomes a time.
    pub fn begin(&mut self, now_ms: u64) {
        if let Lifetime::Milliseconds(ttl_ms) = self {
            *self = Lifetime::until(now_ms.saturating_add(*ttl_ms));
        }
    }

    /// The opposite of [`Lifetime::begin`]: a time becomes the duration that is left, at least a millisecond.
    #[must_use]
    pub fn left_at(self, now_ms: u64) -> Lifetime {
        match self {
            Lifetime::Until(time_ms) => Lifetime::Milliseconds(time_ms.saturating_sub(now_ms).max(1)),
            Lifetime::Milliseconds(_) | Lifetime::Lease(_) => self,
        }
    }

    /// Encodes the lifetime for the log.
    pub(crate) fn encode(self, out: &mut BytesMut) {
        match self {
            Lifetime::Milliseconds(number) | Lifetime::Until(number) => put_varint(out, number),
            Lifetime::Lease(lease) => {
                // A time of 0 means that a lease follows.
                put_varint(out, 0);
                put_varint(out, lease.0);
            }
        }
    }

    /// Decodes what [`Lifetime::encode`] wrote.
    pub(crate) fn decode(input: &mut Bytes) -> Result<Lifetime, MalformedBatch> {
        Ok(match take_varint(input)? {
            0 => Lifetime::Lease(LeaseId(take_varint(input)?)),
            time_ms if time_ms > TTL_MAX_MS => Lifetime::Until(time_ms),
            ttl_ms => Lifetime::Milliseconds(ttl_ms),
        })
    }
}

/// The lifetime of one version of a key. It no longer applies once the key has been written again.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Expiry {
    /// The version that expires.
    pub version: Seq,
    /// How long that version lives.
    pub lifetime: Lifetime,
}

impl Expiry {
    /// Encodes the value of the hidden record.
    pub fn encode(self) -> Bytes {
        let mut out = BytesMut::with_capacity(20);
        put_varint(&mut out, self.version.0);
        self.lifetime.encode(&mut out);
        out.freeze()
    }

    /// Decodes what [`Expiry::encode`] wrote.
    ///
    /// # Errors
    /// [`MalformedBatch`] for anything else.
    pub fn decode(stored: &Bytes) -> Result<Expiry, MalformedBatch> {
        let mut input = stored.clone();
        let version = Seq(take_varint(&mut input)?);
        let lifetime = Lifetime::decode(&mut input)?;
        let expiry = Expiry { version, lifetime };
        if input.has_remaining() { Err(MalformedBatch("bytes after an expiry's end")) } else { Ok(expiry) }
    }
}

/// P89 (keys of leases): why a key can't be bound to this lease, for people.
pub fn lease_has_ended(lease: LeaseId) -> String {
    format!("lease {} has ended or never existed; nothing was written, grant a new one", lease.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against an encoder and a decoder that disagree, and against a truncated record that decodes.
    #[test]
    fn an_encoded_expiry_decodes_to_the_same_expiry() {
        let lifetimes = [
            Lifetime::Milliseconds(1),
            Lifetime::Milliseconds(TTL_MAX_MS),
            Lifetime::Lease(LeaseId(7)),
            Lifetime::Lease(LeaseId(u64::MAX)),
            Lifetime::until(1_800_000_000_000),
            Lifetime::until(3),
        ];
        for (version, lifetime) in [0, 1, u64::MAX].into_iter().cycle().zip(lifetimes) {
            let expiry = Expiry { version: Seq(version), lifetime };
            let stored = expiry.encode();
            assert_eq!(Expiry::decode(&stored), Ok(expiry));
            assert!(Expiry::decode(&stored.slice(..stored.len() - 1)).is_err());
        }
    }
}
