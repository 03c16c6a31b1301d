//! What the roles of a user allow.

use super::accounts::ROOT;
use super::state::State;
use crate::api::permission::Type;
use crate::api::request_op::Request;
use crate::api::{DeleteRangeRequest, PutRequest, TxnRequest, User};
use crate::refusal::Refusal;
use bytes::Bytes;

/// Ranges that neither overlap nor touch, in order. An end of `None` lies behind all keys.
#[derive(Debug)]
struct Ranges(Vec<(Bytes, Option<Bytes>)>);

fn end_of(key: &[u8], range_end: &Bytes) -> Option<Bytes> {
    match &range_end[..] {
        [] => Some([key, &[0]].concat().into()),
        [0] => None,
        _ => Some(range_end.clone()),
    }
}

/// Whether `end` is at least as far as `other`.
fn reaches(end: Option<&Bytes>, other: Option<&Bytes>) -> bool {
    end.is_none_or(|end| other.is_some_and(|other| end >= other))
}

impl Ranges {
    fn of(user: &User, state: &State, kind: Type) -> Ranges {
        let roles = user.roles.iter().filter_map(|role| state.accounts.roles.get(role));
        let mut ranges = Vec::new();
        for permission in roles.flat_map(|role| &role.key_permission) {
            if permission.perm_type == kind as i32 || permission.perm_type == Type::Readwrite as i32 {
                ranges.push((permission.key.clone(), end_of(&permission.key, &permission.range_end)));
            }
        }
        ranges.sort();
        // Merges each range into the one before it if they touch.
        ranges.dedup_by(|(start, end), (_, earlier_end)| {
            let touches = reaches(earlier_end.as_ref(), Some(start));
            if touches && !reaches(earlier_end.as_ref(), end.as_ref()) {
                *earlier_end = end.take();
            }
            touches
        });
        Ranges(ranges)
    }

    /// The last range that begins at or before the key.
    fn starting_by(&self, key: &Bytes) -> Option<&(Bytes, Option<Bytes>)> {
        let count = self.0.partition_point(|(start, _)| start <= key);
        self.0[..count].last()
    }

    /// Whether the ranges cover all keys of the lease. It skips to the end of each range, so the number of keys
    /// doesn't matter.
    fn cover_lease(&self, id: i64, state: &State) -> bool {
        let mut from = Bytes::new();
        while let Some(key) = state.keys.attached_from(id, from).next() {
            match self.starting_by(key) {
                Some((_, None)) => break,
                Some((_, Some(end))) if key < end => from = end.clone(),
                _ => return false,
            }
        }
        true
    }

    fn cover(&self, key: &Bytes, range_end: &Bytes) -> bool {
        let Some((_, end)) = self.starting_by(key) else { return false };
        let has_key = end.as_ref().is_none_or(|end| key < end);
        has_key && reaches(end.as_ref(), end_of(key, range_end).as_ref())
    }
}

#[derive(Debug)]
struct Limited {
    user: User,
    reads: Ranges,
    writes: Ranges,
}

/// Without limits, everything is allowed.
#[derive(Debug)]
pub(crate) struct Rights(Option<Box<Limited>>);

impl Rights {
    pub(crate) const ALL: Rights = Rights(None);

    pub(crate) fn of(user: &User, state: &State) -> Rights {
        if user.has_role(ROOT) {
            return Rights::ALL;
        }
        let reads = Ranges::of(user, state, Type::Read);
        let writes = Ranges::of(user, state, Type::Write);
        Rights(Some(Box::new(Limited { user: user.clone(), reads, writes })))
    }

    fn require(&self, holds: impl FnOnce(&Limited) -> bool) -> Result<(), Refusal> {
        if self.0.as_deref().is_none_or(holds) { Ok(()) } else { Err(Refusal::PermissionDenied) }
    }

    pub(crate) fn manage(&self) -> Result<(), Refusal> {
        self.require(|_| false)
    }

    /// Users may look at themselves and at their roles.
    pub(super) fn look(&self, is_own: impl FnOnce(&User) -> bool) -> Result<(), Refusal> {
        self.require(|limited| is_own(&limited.user))
    }

    pub(crate) fn read(&self, key: &Bytes, range_end: &Bytes) -> Result<(), Refusal> {
        self.require(|limited| limited.reads.cover(key, range_end))
    }

    /// A key that shares a lease could keep it from being revoked, so all keys of the lease count.
    pub(crate) fn put(&self, put: &PutRequest, state: &State) -> Result<(), Refusal> {
        self.require(|limited| limited.writes.cover(&put.key, &Bytes::new()))?;
        self.change_lease(put.lease, state)?;
        if put.prev_kv { self.read(&put.key, &Bytes::new()) } else { Ok(()) }
    }

    pub(crate) fn delete(&self, delete: &DeleteRangeRequest) -> Result<(), Refusal> {
        self.require(|limited| limited.writes.cover(&delete.key, &delete.range_end))?;
        if delete.prev_kv { self.read(&delete.key, &delete.range_end) } else { Ok(()) }
    }

    /// Both branches count.
    pub(crate) fn transact(&self, transaction: &TxnRequest, state: &State) -> Result<(), Refusal> {
        transaction.compare.iter().try_for_each(|compare| self.read(&compare.key, &compare.range_end))?;
        let operations = transaction.success.iter().chain(&transaction.failure);
        operations.filter_map(|operation| operation.request.as_ref()).try_for_each(|request| match request {
            Request::RequestRange(range) => self.read(&range.key, &range.range_end),
            Request::RequestPut(put) => self.put(put, state),
            Request::RequestDeleteRange(delete) => self.delete(delete),
            Request::RequestTxn(nested) => self.transact(nested, state),
        })
    }

    pub(crate) fn change_lease(&self, id: i64, state: &State) -> Result<(), Refusal> {
        self.require(|limited| id == 0 || limited.writes.cover_lease(id, state))
    }

    pub(crate) fn read_lease(&self, id: i64, state: &State) -> Result<(), Refusal> {
        self.require(|limited| limited.reads.cover_lease(id, state))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{Permission, Role};
    use proptest::prelude::*;

    fn range() -> impl Strategy<Value = (Bytes, Bytes)> {
        let ends = prop_oneof![Just(vec![]), Just(vec![0]), (2_u8..9).prop_map(|end| vec![end])];
        (1_u8..8, ends).prop_map(|(key, end)| (vec![key].into(), Bytes::from(end)))
    }

    /// Keys of one byte, and one between each two of them.
    fn keys_in((key, end): &(Bytes, Bytes)) -> Vec<Vec<u8>> {
        let has = |it: &Vec<u8>| if end.is_empty() { it == key } else { *it >= *key && (end[0] == 0 || *it < *end) };
        (1..10).flat_map(|byte| [vec![byte], vec![byte, 7]]).filter(has).collect()
    }

    proptest! {
        /// Guards against a gap between two permissions that is taken for covered, and against neighbours that are not joined.
        #[test]
        fn a_range_is_allowed_if_all_its_keys_are(granted in prop::collection::vec(range(), 0..6), asked in range()) {
            let granted: Vec<_> = granted.into_iter().filter(|range| !keys_in(range).is_empty()).collect();
            prop_assume!(!keys_in(&asked).is_empty());
            let key_permission = granted.iter().cloned().map(|(key, range_end)| Permission { perm_type: 0, key, range_end });
            let mut state = State::default();
            state.accounts.set_role("r", Some(&Role { name: "r".into(), key_permission: key_permission.collect() }));
            let ranges = Ranges::of(&User { roles: vec!["r".into()], ..User::default() }, &state, Type::Read);
            let allowed: Vec<_> = granted.iter().flat_map(keys_in).collect();
            let is_allowed = keys_in(&asked).iter().all(|key| allowed.contains(key));
            prop_assert_eq!(ranges.cover(&asked.0, &asked.1), is_allowed);
            for key in keys_in(&asked) {
                state.put(&PutRequest { key: key.into(), lease: 7, ..PutRequest::default() });
            }
            prop_assert_eq!(ranges.cover_lease(7, &state), is_allowed);
        }
    }
}
