//! What a namespace's log and its checkpoints consist of: changes, each after its length.
//!
//! This is a stored format. A change names what was decided, not each key that it affects, so it is never much larger than
//! its request. A [`Replay`] trusts nothing in it: the store's users can write any bytes there.

use super::leases::TTL_MAX_S;
use super::state::State;
use crate::api::{AuthStatusResponse, DeleteRangeRequest, KeyValue, LeaseGrantRequest, PutRequest, Role, User};
use bytes::Bytes;
use prost::{Message, Oneof};

/// No stored revision or other counter is larger, so adding to one can't overflow.
pub(crate) const NUMBER_MAX: i64 = 1 << 62;
/// No request leads to a longer change.
const CHANGE_BYTES_MAX: usize = 64 << 20;
/// A pruning [`Replay`] frees what compactions have dropped when it is this much.
const LINGERING_BYTES_MAX: u64 = 4 << 20;

/// A log has something that no front writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Implausible;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Change {
    /// The revision of the namespace with this change. All changes of a transaction have the same.
    #[prost(int64, tag = "1")]
    revision: i64,
    #[prost(oneof = "Kind", tags = "2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13")]
    kind: Option<Kind>,
    /// For a lease in a checkpoint: at least this much of its TTL had passed.
    #[prost(int64, tag = "14")]
    age_ms: i64,
    /// P57 (etcd's locks): the call that owns a key. It comes with a kind of change that does nothing.
    #[prost(message, optional, tag = "15")]
    owner: Option<Owner>,
}

/// P57 (etcd's locks): the caller that owns a key from now on.
#[derive(Clone, PartialEq, Message)]
struct Owner {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(sfixed64, tag = "2")]
    caller: i64,
}

#[derive(Clone, PartialEq, Oneof)]
pub(crate) enum Kind {
    #[prost(message, tag = "2")]
    Put(PutRequest),
    #[prost(message, tag = "3")]
    Delete(DeleteRangeRequest),
    /// Grants or renews a lease.
    #[prost(message, tag = "4")]
    Lease(LeaseGrantRequest),
    #[prost(int64, tag = "5")]
    Revoke(i64),
    #[prost(int64, tag = "6")]
    Compact(i64),
    /// A version of a key, from a checkpoint or from another etcd.
    #[prost(message, tag = "7")]
    Version(KeyValue),
    /// History begins at this revision. Unlike a compaction, it cancels all earlier watchers at once.
    #[prost(int64, tag = "8")]
    Begin(i64),
    /// Switches authentication on or off. This and the following ones need the second format.
    #[prost(message, tag = "9")]
    Auth(AuthStatusResponse),
    #[prost(message, tag = "10")]
    User(User),
    #[prost(string, tag = "11")]
    UserDeleted(String),
    #[prost(message, tag = "12")]
    Role(Role),
    #[prost(string, tag = "13")]
    RoleDeleted(String),
}

impl Change {
    pub(crate) fn new(revision: i64, kind: Kind) -> Change {
        Change { revision, kind: Some(kind), age_ms: 0, owner: None }
    }

    pub(super) fn of_owner(revision: i64, key: Bytes, caller: i64) -> Change {
        Change { owner: Some(Owner { key, caller }), ..Change::new(revision, Kind::Compact(-1)) }
    }

    pub(crate) fn append_to(&self, log: &mut Vec<u8>) {
        self.encode_length_delimited(log).expect("a vector grows");
    }

    pub(crate) fn apply(&self, state: &mut State, now_ms: i64) {
        let is_renewal = matches!(&self.kind, Some(Kind::Lease(lease)) if state.leases.get(lease.id).is_some());
        // P50 (leases): a namespace skips revisions when writes were lost, and renewals may be among them.
        if matches!(self.kind, Some(Kind::Begin(_))) && self.revision > state.revision {
            state.restart_leases(now_ms);
        }
        state.revision = self.revision;
        if !is_renewal {
            state.decisions += 1;
        }
        match &self.kind {
            Some(Kind::Put(put)) => state.put(put),
            Some(Kind::Delete(delete)) => state.delete_range(delete),
            Some(Kind::Lease(lease)) => state.leases.start(lease.id, lease.ttl, now_ms - self.age_ms),
            Some(Kind::Revoke(lease)) => state.revoke(*lease),
            Some(Kind::Compact(revision)) => state.keys.compact(*revision),
            Some(Kind::Version(version)) => state.restore(version),
            Some(Kind::Begin(revision)) => {
                state.keys.compact(*revision);
                state.keys.forget_events(*revision);
            }
            Some(Kind::Auth(status)) => state.accounts.set_status(status),
            Some(Kind::User(user)) => state.accounts.set_user(&user.name, Some(user)),
            Some(Kind::UserDeleted(name)) => state.accounts.set_user(name, None),
            Some(Kind::Role(role)) => state.accounts.set_role(&role.name, Some(role)),
            Some(Kind::RoleDeleted(name)) => state.accounts.set_role(name, None),
            None => {}
        }
        if let Some(Owner { key, caller }) = &self.owner {
            state.keys.set_caller(key, *caller);
        }
    }

    fn can_follow(&self, state: &State) -> bool {
        let fits = match &self.kind {
            Some(Kind::Put(_) | Kind::Delete(_)) => self.revision > state.keys.compacted(),
            Some(Kind::Lease(lease)) => {
                (1..=TTL_MAX_S).contains(&lease.ttl) && (0..=lease.ttl * 1000).contains(&self.age_ms)
            }
            Some(Kind::Auth(status)) => status.auth_revision <= NUMBER_MAX.cast_unsigned(),
            Some(Kind::Revoke(_) | Kind::User(_) | Kind::UserDeleted(_) | Kind::Role(_) | Kind::RoleDeleted(_)) => true,
            Some(Kind::Compact(revision) | Kind::Begin(revision)) => *revision <= self.revision,
            Some(Kind::Version(version)) => {
                let earliest = state.keys.last_change_of(&version.key).max(state.keys.compacted() + 1).max(1);
                (earliest..=self.revision).contains(&version.mod_revision) && (0..NUMBER_MAX).contains(&version.version)
            }
            None => false,
        };
        fits && (state.revision..=NUMBER_MAX).contains(&self.revision)
    }

    /// The changes that turn a new state into this one. With `now_ms`, they tell the ages of its leases.
    pub(crate) fn checkpoint(state: &State, now_ms: Option<i64>) -> impl Iterator<Item = Change> {
        let change = |kind| Change::new(state.revision, kind);
        let versions = state.keys.history().map(|version| Kind::Version(KeyValue::clone(version)));
        let leases = state.leases.iter().map(move |(id, lease)| Change {
            age_ms: now_ms.map_or(0, |now_ms| lease.age_ms(now_ms)),
            ..change(Kind::Lease(LeaseGrantRequest { id, ttl: lease.ttl_s }))
        });
        let accounts = &state.accounts;
        let users = accounts.users.values().cloned().map(Kind::User);
        let roles = accounts.roles.values().cloned().map(Kind::Role);
        let auth = (accounts.changes > 0).then(|| Kind::Auth(accounts.status()));
        let rest = users.chain(roles).chain(auth).chain([Kind::Begin(state.keys.compacted())]);
        let owners = state.keys.callers.iter().map(|(key, it)| Change::of_owner(state.revision, key.clone(), *it));
        versions.map(change).chain(owners).chain(leases).chain(rest.map(change))
    }
}

/// Applies a log that arrives in pieces of any length.
#[derive(Debug)]
pub(crate) struct Replay {
    state: State,
    skips_keys: bool,
    prunes: bool,
    /// The beginning of a change whose end has not arrived yet.
    rest: Vec<u8>,
}

impl Replay {
    pub(crate) fn new(state: State) -> Replay {
        Replay { state, skips_keys: false, prunes: false, rest: Vec::new() }
    }

    /// For a long log, which may contain much more than the state at its end. Compactions free their memory at once, and keep
    /// nothing for watchers.
    pub(crate) fn pruning(state: State) -> Replay {
        Replay { prunes: true, ..Replay::new(state) }
    }

    /// Follows only the leases and the revision. That is quick, whatever the log does to the keys.
    pub(crate) fn of_leases(state: &State) -> Replay {
        Replay { skips_keys: true, ..Replay::new(state.without_keys()) }
    }

    pub(crate) fn feed(&mut self, piece: &[u8], now_ms: i64) -> Result<(), Implausible> {
        self.rest.extend_from_slice(piece);
        let mut unread = &self.rest[..];
        loop {
            let mut body = unread;
            let Ok(length) = prost::decode_length_delimiter(&mut body) else { break };
            let Some((encoded, after)) = body.split_at_checked(length) else { break };
            let change = Change::decode(encoded).map_err(|_| Implausible)?;
            if !change.can_follow(&self.state) {
                return Err(Implausible);
            }
            match change.kind {
                Some(Kind::Put(_) | Kind::Version(_)) if self.skips_keys => self.state.revision = change.revision,
                _ => change.apply(&mut self.state, now_ms),
            }
            unread = after;
        }
        self.rest.drain(..self.rest.len() - unread.len());
        if self.prunes && self.state.keys.lingering_bytes() > LINGERING_BYTES_MAX {
            self.state.keys.forget_events(i64::MAX);
            self.state.keys.prune(usize::MAX);
        }
        if self.rest.len() > CHANGE_BYTES_MAX { Err(Implausible) } else { Ok(()) }
    }

    /// The size of the state so far.
    pub(super) fn bytes(&self) -> u64 {
        self.state.bytes()
    }

    /// `None` if the log ends within a change.
    pub(crate) fn finish(self) -> Option<State> {
        self.rest.is_empty().then_some(self.state)
    }
}
