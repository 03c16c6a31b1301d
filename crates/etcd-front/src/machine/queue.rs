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
    /// When the key was last written. It tells this call from a later one with the same lease.
    pub(crate) mod_revision: i64,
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

    pub(crate) fn name(&self) -> Bytes {
        self.prefix.slice(..self.prefix.len() - 1)
    }

    fn key_of(&self, lease: i64) -> Bytes {
        let sign = if lease < 0 { "-" } else { "" };
        [&self.prefix, format!("{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
    }

    /// A lease that has a place keeps it. If it has to wait, its key is written again, so that the earlier call can't withdraw it.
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
        let needs_write = match draft.state.keys.get(&key).cloned() {
            None => true,
            Some(existing) if value.is_some_and(|value| *value != existing.value) => true,
            Some(existing) => self.standing(draft, rights, &Place::of(&existing))? != Standing::First,
        };
        if needs_write {
            write(draft, &put)?;
        }
        let own = draft.state.keys.get(&key).ok_or(Refusal::PlaceLost)?;
        Ok(Joined { place: Place::of(own), mod_revision: own.mod_revision, revision: draft.state.revision })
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

    /// Takes a call out of the queue, unless its key is first. Its client may have asked again at another front, and hold the lock by
    /// now. `mod_revision` is that of [`Joined`].
    pub(crate) fn withdraw(
        &self,
        draft: &mut Draft,
        rights: &Rights,
        lease: i64,
        mod_revision: i64,
    ) -> Result<(), Refusal> {
        let own = draft.state.keys.get(&self.key_of(lease)).filter(|own| own.mod_revision == mod_revision);
        let Some(place) = own.map(|own| Place::of(own)) else { return Ok(()) };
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
    fn of(version: &KeyValue) -> Place {
        Place { key: version.key.clone(), create_revision: version.create_revision }
    }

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

#[cfg(test)]
mod tests {
    use super::super::state::State;
    use super::*;

    #[test]
    fn only_the_last_call_of_a_lease_withdraws_it_and_never_from_the_first_place() {
        let queue = Queue::named(b"l");
        let mut draft = Draft::new(State::default(), u64::MAX, 0);
        let join = |draft: &mut Draft, lease| draft.run(|draft| queue.join(draft, &Rights::ALL, lease, None)).unwrap();
        let withdraw = |draft: &mut Draft, lease, call: &Joined| {
            draft.run(|draft| queue.withdraw(draft, &Rights::ALL, lease, call.mod_revision)).unwrap();
            draft.run(|draft| queue.standing(draft, &Rights::ALL, &call.place)).unwrap()
        };
        for lease in [1, 2] {
            draft.run(|draft| draft.grant(lease, 60)).unwrap();
        }
        let holder = join(&mut draft, 1);
        let given_up = join(&mut draft, 2);
        let repeated = join(&mut draft, 2);
        assert_eq!(repeated.place.create_revision, given_up.place.create_revision);
        assert_eq!(withdraw(&mut draft, 1, &holder), Standing::First);
        assert_eq!(withdraw(&mut draft, 2, &given_up), Standing::Behind("l/1".into()));
        assert_eq!(withdraw(&mut draft, 2, &repeated), Standing::Gone);
    }
}
