//! P57 (etcd's locks): the keys under `NAME/` are a queue, ordered by their creation. The first one holds the lock, or leads the
//! election. etcd's client libraries use the same keys, so they can compete with callers of the Lock and Election services.

use super::checks;
use super::draft::Draft;
use super::rights::Rights;
use crate::api::range_request::{SortOrder, SortTarget};
use crate::api::{DeleteRangeRequest, KeyValue, PutRequest, RangeRequest};
use crate::refusal::Refusal;
use bytes::Bytes;

#[derive(Clone, Debug)]
pub(crate) struct Queue {
    pub(crate) prefix: Bytes,
    /// The first key behind those with the prefix.
    pub(crate) end: Bytes,
}

/// A key in a queue. If it is deleted and written again, that is another place.
#[derive(Clone, Debug)]
pub(crate) struct Place {
    pub(crate) key: Bytes,
    pub(crate) create_revision: i64,
}

#[derive(Debug)]
pub(crate) struct Joined {
    pub(crate) place: Place,
    /// `false` if an earlier call with this lease has taken the place.
    pub(crate) is_new: bool,
    pub(crate) revision: i64,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Standing {
    First,
    /// Has the key that is directly ahead.
    Behind(Bytes),
    Gone,
}

impl Queue {
    pub(crate) fn named(name: &[u8]) -> Queue {
        Queue { prefix: [name, b"/"].concat().into(), end: [name, b"0"].concat().into() }
    }

    pub(crate) fn key_of(&self, lease: i64) -> Bytes {
        let sign = if lease < 0 { "-" } else { "" };
        [&self.prefix, format!("{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
    }

    /// A lease that has a place keeps it. Its value changes only if one is given.
    pub(crate) fn join(
        &self,
        draft: &mut Draft,
        rights: &Rights,
        lease: i64,
        value: Option<&Bytes>,
    ) -> Result<Joined, Refusal> {
        let key = self.key_of(lease);
        let put =
            PutRequest { key: key.clone(), value: value.cloned().unwrap_or_default(), lease, ..Default::default() };
        checks::write_size(&put)?;
        rights.read(&self.prefix, &self.end)?;
        rights.put(&put, &draft.state)?;
        let existing = draft.state.keys.get(&key).cloned();
        let needs_write = match &existing {
            Some(existing) => value.is_some_and(|value| *value != existing.value),
            None => true,
        };
        if needs_write {
            write(draft, &put)?;
        }
        let revision = draft.state.revision;
        let create_revision = existing.as_ref().map_or(revision, |existing| existing.create_revision);
        Ok(Joined { place: Place { key, create_revision }, is_new: existing.is_none(), revision })
    }

    pub(crate) fn standing(&self, draft: &mut Draft, rights: &Rights, place: &Place) -> Result<Standing, Refusal> {
        rights.read(&self.prefix, &self.end)?;
        if !place.exists(draft) {
            return Ok(Standing::Gone);
        }
        let just_ahead = RangeRequest {
            max_create_revision: place.create_revision - 1,
            keys_only: true,
            ..self.one_key(SortOrder::Descend)
        };
        Ok(match draft.range(&just_ahead)?.kvs.pop() {
            Some(ahead) => Standing::Behind(ahead.key),
            None => Standing::First,
        })
    }

    pub(crate) fn first(&self, draft: &mut Draft, rights: &Rights) -> Result<Option<KeyValue>, Refusal> {
        rights.read(&self.prefix, &self.end)?;
        Ok(draft.range(&self.one_key(SortOrder::Ascend))?.kvs.pop())
    }

    /// Takes a lease out of the queue, unless it is first. Its client may have asked again at another front, and hold the lock by now.
    pub(crate) fn withdraw(&self, draft: &mut Draft, rights: &Rights, lease: i64) -> Result<(), Refusal> {
        let key = self.key_of(lease);
        let Some(own) = draft.state.keys.get(&key) else { return Ok(()) };
        let place = Place { key, create_revision: own.create_revision };
        if self.standing(draft, rights, &place)? == Standing::First {
            return Ok(());
        }
        place.leave(draft, rights)
    }

    fn one_key(&self, order: SortOrder) -> RangeRequest {
        RangeRequest {
            key: self.prefix.clone(),
            range_end: self.end.clone(),
            sort_target: SortTarget::Create.into(),
            sort_order: order.into(),
            limit: 1,
            ..RangeRequest::default()
        }
    }
}

impl Place {
    fn exists(&self, draft: &Draft) -> bool {
        draft.state.keys.get(&self.key).is_some_and(|version| version.create_revision == self.create_revision)
    }

    /// Without a lease, the key keeps the one that it has.
    pub(crate) fn proclaim(
        &self,
        draft: &mut Draft,
        rights: &Rights,
        lease: i64,
        value: &Bytes,
    ) -> Result<(), Refusal> {
        let put = PutRequest {
            key: self.key.clone(),
            value: value.clone(),
            lease,
            ignore_lease: lease == 0,
            ..PutRequest::default()
        };
        checks::put(&put)?;
        checks::write_size(&put)?;
        rights.read(&self.key, &Bytes::new())?;
        rights.put(&put, &draft.state)?;
        if !self.exists(draft) {
            return Err(Refusal::NotElected);
        }
        write(draft, &put)
    }

    /// Does nothing if the place is gone.
    pub(crate) fn leave(&self, draft: &mut Draft, rights: &Rights) -> Result<(), Refusal> {
        let delete = DeleteRangeRequest { key: self.key.clone(), ..DeleteRangeRequest::default() };
        checks::delete(&delete)?;
        rights.read(&self.key, &Bytes::new())?;
        rights.delete(&delete)?;
        if self.exists(draft) {
            draft.delete(&delete)?;
        }
        Ok(())
    }
}

fn write(draft: &mut Draft, put: &PutRequest) -> Result<(), Refusal> {
    match draft.put(put) {
        Err(Refusal::LeaseNotFound) => Err(Refusal::SessionNotFound),
        outcome => outcome.map(drop),
    }
}
