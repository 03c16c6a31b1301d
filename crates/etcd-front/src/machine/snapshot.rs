//! A state as a snapshot of etcd: a file of bbolt, followed by its SHA-256.
//!
//! The bucket `key` has every version under its revision, `meta` the last compaction, `lease` the leases, and three more the users
//! and roles. `etcdutl snapshot restore` writes the rest, such as the members.

use super::change::{Change, Kind, Replay};
use super::leases::TTL_MAX_S;
use super::state::State;
use crate::api::{AuthStatusResponse, KeyValue, LeaseGrantRequest, StoredLease};
use bolt::{Bucket, Plan, ReadAt};
use prost::Message;
use sha2::{Digest, Sha256};
use std::io::{self, Write};

const HASH_BYTES: u64 = 32;
/// A revision is its number, this separator, and a number within it. A deletion has one more byte after that.
const SEPARATOR: u8 = b'_';
const DELETION: u8 = b't';
/// Two numbers of 8 bytes and the separator come before that byte.
const DELETION_OFFSET: usize = 17;

fn revision_key(revision: i64, within: i64, is_deletion: bool) -> Vec<u8> {
    let mut key = [&revision.to_be_bytes()[..], &[SEPARATOR], &within.to_be_bytes()].concat();
    if is_deletion {
        key.push(DELETION);
    }
    key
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
        let State { keys, leases, accounts, .. } = self.state;
        let empty = || Box::new(std::iter::empty());
        let numbered =
            self.versions.chunk_by(|a, b| a.mod_revision == b.mod_revision).flat_map(|revision| (0..).zip(revision));
        let versions = numbered.map(|(within, version): (i64, &&KeyValue)| {
            let tombstone = || KeyValue { key: version.key.clone(), ..KeyValue::default() }.encode_to_vec();
            let value = if version.is_deletion() { tombstone() } else { version.encode_to_vec() };
            (revision_key(version.mod_revision, within, version.is_deletion()), value)
        });
        let stored = |id: i64, ttl: i64| (id.to_be_bytes().to_vec(), StoredLease { id, ttl }.encode_to_vec());
        let mut leases: Vec<_> = leases.iter().map(|(id, lease)| stored(id, lease.ttl_s)).collect();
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
        let mut out = Hashing { writer: open(plan.bytes()), hash: Sha256::new() };
        plan.write(self.buckets(), &mut out)?;
        out.flush()?;
        Ok(out.hash.finalize().to_vec())
    }
}

struct Hashing<W> {
    writer: W,
    hash: Sha256,
}

impl<W: Write> Write for Hashing<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.writer.write(bytes)?;
        self.hash.update(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }
}

fn check_hash(file: &impl ReadAt, bytes: u64) -> io::Result<bool> {
    let mut hash = Sha256::new();
    let mut buffer = vec![0; 64 << 10];
    for offset in (0..bytes).step_by(buffer.len()) {
        let piece = &mut buffer[..(bytes - offset).min(64 << 10) as usize];
        file.fill(piece, offset)?;
        hash.update(piece);
    }
    let mut stored = [0; HASH_BYTES as usize];
    file.fill(&mut stored, bytes)?;
    Ok(hash.finalize()[..] == stored)
}

/// A member's own `snap/db` has no hash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HashCheck {
    Required,
    Skipped,
}

/// Says what a file without a valid hash is, and what to do.
fn explain_wrong_hash(file: &impl ReadAt, bytes: u64) -> &'static str {
    if bytes.is_multiple_of(512) && bolt::is_database(file, bytes) {
        "it has no hash; if it is a member's own snap/db, add --skip-hash-check, otherwise it is cut off"
    } else if bolt::is_database(file, bytes) {
        "its hash is wrong, so it is cut off or damaged; make another one with: etcdctl snapshot save"
    } else {
        "it is no snapshot of etcd; make one with: etcdctl snapshot save"
    }
}

fn refuse_packed(file: &impl ReadAt) -> Result<(), String> {
    let mut first = [0; 4];
    let program = match file.fill(&mut first, 0).map(|()| first) {
        Ok([b'P', b'K', 3, 4]) => "unzip",
        Ok([0x1f, 0x8b, ..]) => "gunzip",
        Ok([0xfd, b'7', b'z', b'X']) => "unxz",
        Ok([0x28, 0xb5, 0x2f, 0xfd]) => "unzstd",
        _ => return Ok(()),
    };
    Err(format!("it is compressed; unpack it with {program} first"))
}

/// Reads a snapshot of this length. It is checked like a log, so any state that comes of it can be served.
pub(crate) fn read_snapshot(
    file: &impl ReadAt,
    bytes: u64,
    quota_bytes: u64,
    hash: HashCheck,
) -> Result<State, String> {
    refuse_packed(file)?;
    let has_valid_hash = || bytes >= HASH_BYTES && check_hash(file, bytes - HASH_BYTES).unwrap_or(false);
    let bytes = match hash {
        HashCheck::Skipped if bolt::is_database(file, bytes) => bytes,
        HashCheck::Required if has_valid_hash() => bytes - HASH_BYTES,
        _ => return Err(explain_wrong_hash(file, bytes).to_owned()),
    };
    let mut replay = Replay::new(State::default());
    let mut revision = 1;
    let mut compacted = 0;
    let mut bumped = 0;
    let mut is_of_etcd = false;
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
        is_of_etcd |= matches!(bucket, b"key" | b"meta" | b"auth" | b"members");
        let kind = match (bucket, key) {
            // `etcdutl snapshot restore --bump-revision` leaves this entry.
            (b"key", _) if value.is_empty() => {
                bumped = number_in(key)?.max(bumped);
                return Ok(());
            }
            (b"key", _) => {
                let version = KeyValue::decode(value).map_err(malformed)?;
                let at = number_in(key)?;
                revision = at.max(revision);
                match key.get(DELETION_OFFSET) {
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
            (b"auth", b"authRevision") => {
                auth.auth_revision = number_in(value)?.cast_unsigned();
                return Ok(());
            }
            (b"meta", b"finishedCompactRev" | b"scheduledCompactRev") => {
                compacted = number_in(value)?.max(compacted);
                return Ok(());
            }
            _ => return Ok(()),
        };
        apply(revision, kind)
    })?;
    if !is_of_etcd {
        return Err("it is a bbolt database of another program than etcd".to_owned());
    }
    // The revisions that a bump skips have no history.
    compacted = compacted.max(bumped);
    if auth.enabled {
        auth.auth_revision = auth.auth_revision.max(2);
    }
    let last_revision = revision.max(compacted);
    if auth.auth_revision > 1 {
        apply(last_revision, Kind::Auth(auth))?;
    }
    if compacted > 0 {
        apply(last_revision, Kind::Begin(compacted))?;
    }
    replay.finish().ok_or_else(|| "it ends within a change".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(bucket: &'static str, entries: &[(Vec<u8>, Vec<u8>)]) -> Result<State, String> {
        let buckets = || -> Vec<Bucket<'_>> { vec![(bucket, Box::new(entries.iter().cloned()))] };
        let mut file = Vec::new();
        Plan::of(buckets(), 4096).write(buckets(), &mut file).unwrap();
        read_snapshot(&&file[..], file.len() as u64, u64::MAX, HashCheck::Skipped)
    }

    fn put(key: &'static str, at: i64) -> (Vec<u8>, Vec<u8>) {
        let version =
            KeyValue { key: key.into(), create_revision: at, mod_revision: at, version: 1, ..Default::default() };
        (revision_key(at, 0, false), version.encode_to_vec())
    }

    #[test]
    fn a_bumped_revision_is_kept_with_or_without_later_writes() {
        let entries = [put("a", 2), (revision_key(1_000, 0, false), Vec::new()), put("b", 1_001)];
        for (count, revision, keys) in [(2, 1_000, 1), (3, 1_001, 2)] {
            let state = read("key", &entries[..count]).unwrap();
            assert_eq!((state.revision, state.keys.compacted(), state.present().count()), (revision, 1_000, keys));
        }
    }

    /// Guards against an empty namespace that is reported as a copy.
    #[test]
    fn the_database_of_another_program_is_refused() {
        assert!(read("logs", &[put("a", 2)]).unwrap_err().contains("another program"));
    }
}
