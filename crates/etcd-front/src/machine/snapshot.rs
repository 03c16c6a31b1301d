//! A state as a snapshot of etcd: a file of bbolt, followed by its SHA-256.
//!
//! The bucket `key` has every version under its revision, `meta` the last compaction, `lease` the leases, and three more the users
//! and roles. `etcdctl snapshot restore` writes the rest, such as the members.

use super::change::{Change, Kind, Replay};
use super::leases::TTL_MAX_S;
use super::state::State;
use crate::api::{AuthStatusResponse, KeyValue, LeaseGrantRequest, StoredLease};
use bolt::{Bucket, Plan, ReadAt};
use prost::Message;
use sha2::{Digest, Sha256};
use std::io::{self, Write};

const HASH_BYTES: u64 = 32;
/// A revision is its number, this separator, and a number within it. A deletion has a mark after that.
const SEPARATOR: u8 = b'_';
const DELETION: u8 = b't';

fn revision_key(revision: i64, within: i64, is_deletion: bool) -> Vec<u8> {
    [&revision.to_be_bytes()[..], &[SEPARATOR], &within.to_be_bytes(), &[DELETION][..is_deletion.into()]].concat()
}

fn number_in(bytes: &[u8]) -> Result<i64, String> {
    Ok(i64::from_be_bytes(*bytes.first_chunk().ok_or("a number is too short")?))
}

/// A snapshot that is ready to be written.
pub(crate) struct Snapshot<'a> {
    state: &'a State,
    versions: Vec<&'a KeyValue>,
}

impl<'a> Snapshot<'a> {
    pub(crate) fn of(state: &'a State) -> Snapshot<'a> {
        let mut versions: Vec<&KeyValue> = state.keys.history().map(|version| &**version).collect();
        versions.sort_by_key(|version| version.mod_revision);
        Snapshot { state, versions }
    }

    fn buckets(&self) -> Vec<Bucket<'_>> {
        let (State { keys, leases, accounts, .. }, empty) = (self.state, || Box::new(std::iter::empty()));
        let numbered =
            self.versions.chunk_by(|a, b| a.mod_revision == b.mod_revision).flat_map(|revision| (0..).zip(revision));
        let versions = numbered.map(|(within, version): (i64, &&KeyValue)| {
            let tombstone = || KeyValue { key: version.key.clone(), ..KeyValue::default() }.encode_to_vec();
            let value = if version.is_deletion() { tombstone() } else { version.encode_to_vec() };
            (revision_key(version.mod_revision, within, version.is_deletion()), value)
        });
        let stored = |(id, ttl): (i64, i64)| (id.to_be_bytes().to_vec(), StoredLease { id, ttl }.encode_to_vec());
        let mut leases: Vec<_> = leases.iter().map(|(id, lease)| stored((id, lease.ttl_s))).collect();
        leases.sort();
        let compactions = ["finishedCompactRev", "scheduledCompactRev"].into_iter().filter(|_| keys.compacted() > 0);
        let meta = compactions.map(|name| (name.into(), revision_key(keys.compacted(), 0, false)));
        let auth = [
            ("authEnabled", vec![accounts.is_enabled.into()]),
            ("authRevision", (accounts.changes + 1).to_be_bytes().into()),
        ];
        vec![
            ("alarm", empty()),
            ("auth", Box::new(auth.into_iter().map(|(name, value)| (name.into(), value)))),
            (
                "authRoles",
                Box::new(accounts.roles.iter().map(|(name, role)| (name.clone().into(), role.encode_to_vec()))),
            ),
            (
                "authUsers",
                Box::new(accounts.users.iter().map(|(name, user)| (name.clone().into(), user.encode_to_vec()))),
            ),
            ("cluster", empty()),
            ("key", Box::new(versions)),
            ("lease", Box::new(leases.into_iter())),
            ("members", empty()),
            ("members_removed", empty()),
            ("meta", Box::new(meta)),
        ]
    }

    /// `open` gets the length of the file without its hash. The hash is returned, not written.
    pub(crate) fn write<W: Write>(&self, page_bytes: usize, open: impl FnOnce(u64) -> W) -> io::Result<Vec<u8>> {
        let plan = Plan::of(self.buckets(), page_bytes);
        let mut out = Hashing(open(plan.bytes()), Sha256::new());
        plan.write(self.buckets(), &mut out)?;
        out.flush().map(|()| out.1.finalize().to_vec())
    }
}

struct Hashing<W>(W, Sha256);

impl<W: Write> Write for Hashing<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes).inspect(|count| self.1.update(&bytes[..*count]))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

fn check_hash(file: &impl ReadAt, bytes: u64) -> io::Result<bool> {
    let (mut hash, mut buffer, mut stored) = (Sha256::new(), vec![0; 64 << 10], [0; HASH_BYTES as usize]);
    for offset in (0..bytes).step_by(buffer.len()) {
        let piece = &mut buffer[..(bytes - offset).min(64 << 10) as usize];
        file.fill(piece, offset)?;
        hash.update(piece);
    }
    file.fill(&mut stored, bytes).map(|()| hash.finalize()[..] == stored)
}

/// Reads a snapshot of this length. It is checked like a log, so any state that comes of it can be served.
pub(crate) fn read_snapshot(file: &impl ReadAt, bytes: u64, quota_bytes: u64) -> Result<State, String> {
    let Some(bytes) = bytes.checked_sub(HASH_BYTES).filter(|bytes| check_hash(file, *bytes).unwrap_or(false)) else {
        return Err(
            "its hash is wrong, so it is cut off, damaged, or no snapshot; make one with: etcdctl snapshot save"
                .to_owned(),
        );
    };
    let (mut replay, mut revision, mut compacted) = (Replay::new(State::default()), 1, 0);
    let mut auth = AuthStatusResponse { auth_revision: 1, ..AuthStatusResponse::default() };
    let mut apply = |revision: i64, kind: Kind| {
        let mut change = Vec::new();
        Change::new(revision, kind).append_to(&mut change);
        replay.feed(&change, 0).map_err(|_| "its revisions are impossible".to_owned())?;
        if replay.bytes() > quota_bytes {
            Err("it exceeds the quota; choose a larger --quota".to_owned())
        } else {
            Ok(())
        }
    };
    let malformed = |error: prost::DecodeError| error.to_string();
    bolt::read(file, bytes, |bucket, key, value| {
        let kind = match (bucket, key) {
            (b"key", _) => {
                let (version, at) = (KeyValue::decode(value).map_err(malformed)?, number_in(key)?);
                revision = at.max(revision);
                match key.get(17) {
                    Some(&DELETION) => {
                        Kind::Version(KeyValue { key: version.key, mod_revision: at, ..KeyValue::default() })
                    }
                    _ if version.mod_revision == at && at == revision && !version.is_deletion() => {
                        Kind::Version(version)
                    }
                    _ => return Err("a key is stored under another revision than its own".to_owned()),
                }
            }
            (b"lease", _) => {
                let StoredLease { id, ttl } = StoredLease::decode(value).map_err(malformed)?;
                Kind::Lease(LeaseGrantRequest { id, ttl: ttl.clamp(1, TTL_MAX_S) })
            }
            (b"authUsers", _) => Kind::User(Message::decode(value).map_err(malformed)?),
            (b"authRoles", _) => Kind::Role(Message::decode(value).map_err(malformed)?),
            (b"auth", b"authEnabled") => {
                auth.enabled = value == [1];
                return Ok(());
            }
            (b"auth", b"authRevision") => return number_in(value).map(|it| auth.auth_revision = it.cast_unsigned()),
            (b"meta", b"finishedCompactRev" | b"scheduledCompactRev") => {
                return number_in(value).map(|it| compacted = it.max(compacted));
            }
            _ => return Ok(()),
        };
        apply(revision, kind)
    })?;
    if auth.enabled {
        auth.auth_revision = auth.auth_revision.max(2);
    }
    let last =
        [(auth.auth_revision > 1).then_some(Kind::Auth(auth)), (compacted > 0).then_some(Kind::Begin(compacted))];
    last.into_iter().flatten().try_for_each(|kind| apply(revision.max(compacted), kind))?;
    replay.finish().ok_or_else(|| "it ends within a change".to_owned())
}
