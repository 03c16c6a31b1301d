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

/// One call of `Lock` or `Campaign`. A client may repeat its call at another front, so several calls can wait for one key. At most one
/// of them *owns* the key, and only the owner may withdraw it.
#[derive(Clone, Debug)]
pub(crate) struct Ticket {
    pub(crate) queue: Queue,
    pub(crate) lease: i64,
    /// Random and positive. Its negative owns a key that the call has offered to the others.
    pub(crate) caller: i64,
}

#[derive(Debug)]
pub(crate) struct Joined {
    pub(crate) place: Place,
    pub(crate) revision: i64,
    /// The key was first already, and no call can withdraw it any more.
    pub(crate) has_turn: bool,
}

#[derive(Debug, PartialEq)]
enum Rank {
    First,
    /// Has the key that is directly ahead.
    Behind(Bytes),
}

/// What a call that has joined does next.
#[derive(Debug, PartialEq)]
pub(crate) enum Next {
    TakeTurn,
    /// [`Ticket::secure`].
    Secure,
    /// Has the key that is directly ahead.
    WaitBehind(Bytes),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Withdrawal {
    Done,
    /// Other calls may wait for the key. The next attempt deletes it, unless one of them has secured it.
    Offered,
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

    fn rank(&self, draft: &mut Draft, place: &Place) -> Result<Rank, Refusal> {
        if !place.exists(draft) {
            return Err(Refusal::PlaceLost);
        }
        let just_ahead = RangeRequest {
            max_create_revision: place.create_revision - 1,
            keys_only: true,
            ..self.one_key(SortOrder::Descend)
        };
        Ok(match draft.range(&just_ahead)?.kvs.pop() {
            Some(ahead) => Rank::Behind(ahead.key),
            None => Rank::First,
        })
    }

    pub(crate) fn first(&self, draft: &mut Draft, rights: &Rights) -> Result<Option<KeyValue>, Refusal> {
        rights.read(&self.prefix, &self.end)?;
        Ok(draft.range(&self.one_key(SortOrder::Ascend))?.kvs.pop())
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

impl Ticket {
    /// A lease that has a place keeps it.
    pub(crate) fn join(&self, draft: &mut Draft, rights: &Rights, value: Option<&Bytes>) -> Result<Joined, Refusal> {
        let Ticket { queue, lease, caller } = self;
        let key = queue.key_of(*lease);
        let put = PutRequest {
            key: key.clone(),
            value: value.cloned().unwrap_or_default(),
            lease: *lease,
            ..PutRequest::default()
        };
        checks::write_size(&put)?;
        rights.read(&queue.prefix, &queue.end)?;
        rights.put(&put, &draft.state)?;
        let existing = draft.state.keys.get(&key).cloned();
        let has_turn = match &existing {
            Some(existing) => queue.rank(draft, &Place::of(existing))? == Rank::First,
            None => false,
        };
        // A waiting key is written again. Its version then shows that other calls may wait for it.
        if !has_turn || existing.is_some_and(|existing| value.is_some_and(|value| *value != existing.value)) {
            write(draft, &put)?;
        }
        draft.set_caller(&key, if has_turn { 0 } else { *caller });
        let own = draft.state.keys.get(&key).ok_or(Refusal::PlaceLost)?;
        Ok(Joined { place: Place::of(own), revision: draft.state.revision, has_turn })
    }

    /// A call takes its turn only if no other call can withdraw the key.
    pub(crate) fn next(&self, draft: &mut Draft, rights: &Rights, place: &Place) -> Result<Next, Refusal> {
        rights.read(&self.queue.prefix, &self.queue.end)?;
        let owner = place.owner(draft);
        Ok(match self.queue.rank(draft, place)? {
            Rank::First if owner == self.caller => Next::TakeTurn,
            Rank::Behind(ahead) if owner >= 0 => Next::WaitBehind(ahead),
            _ => Next::Secure,
        })
    }

    /// Keeps other calls from withdrawing the key. Returns whether it is this call's turn.
    pub(crate) fn secure(&self, draft: &mut Draft, place: &Place) -> Result<bool, Refusal> {
        let is_first = self.queue.rank(draft, place)? == Rank::First;
        draft.set_caller(&place.key, if is_first { 0 } else { self.caller });
        Ok(is_first)
    }

    /// Takes a failed call out of the queue. It needs no rights: it only undoes what the call has done.
    pub(crate) fn withdraw(&self, draft: &mut Draft) -> Result<Withdrawal, Refusal> {
        let key = self.queue.key_of(self.lease);
        let owner = draft.state.keys.callers.get(&key).copied().unwrap_or(0);
        let own = draft.state.keys.get(&key).cloned().filter(|_| owner.unsigned_abs() == self.caller.unsigned_abs());
        let Some(own) = own else {
            // The join may still be on its way to the store. After this commit, it can't take effect.
            draft.set_caller(&key, owner);
            return Ok(Withdrawal::Done);
        };
        // The new version wakes the other calls. A full namespace refuses it.
        let again = PutRequest { key: key.clone(), ignore_value: true, ignore_lease: true, ..PutRequest::default() };
        if own.version > 1 && owner == self.caller && draft.put(&again).is_ok() {
            draft.set_caller(&key, -self.caller);
            return Ok(Withdrawal::Offered);
        }
        draft.delete(&DeleteRangeRequest { key, ..DeleteRangeRequest::default() })?;
        Ok(Withdrawal::Done)
    }
}

impl Place {
    fn of(version: &KeyValue) -> Place {
        Place { key: version.key.clone(), create_revision: version.create_revision }
    }

    /// 0 if no call owns the key.
    fn owner(&self, draft: &Draft) -> i64 {
        draft.state.keys.callers.get(&self.key).copied().unwrap_or(0)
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
    use super::super::change::{Change, Replay};
    use super::super::state::State;
    use super::*;

    /// Lease 1 holds the lock. Lease 2 has no place yet.
    fn held() -> Draft {
        let mut draft = Draft::new(State::default(), u64::MAX, 0);
        for lease in [1, 2] {
            draft.run(|draft| draft.grant(lease, 60)).unwrap();
        }
        join(&mut draft, &ticket(1, 100));
        draft
    }

    fn ticket(lease: i64, caller: i64) -> Ticket {
        Ticket { queue: Queue::named(b"l"), lease, caller }
    }

    fn join(draft: &mut Draft, ticket: &Ticket) -> Joined {
        draft.run(|draft| ticket.join(draft, &Rights::ALL, None)).unwrap()
    }

    fn next(draft: &mut Draft, ticket: &Ticket, place: &Place) -> Result<Next, Refusal> {
        draft.run(|draft| ticket.next(draft, &Rights::ALL, place))
    }

    fn withdraw(draft: &mut Draft, ticket: &Ticket) -> Withdrawal {
        draft.run(|draft| ticket.withdraw(draft)).unwrap()
    }

    #[derive(Clone, Debug)]
    enum Call {
        Sent,
        Waiting(Place),
        Failed,
        Granted(Place),
        Ended,
    }

    /// Tries each order in which these calls of lease 2 advance or fail, and lease 1 ends. Returns the number of orders.
    fn explore(state: &State, calls: &[Call], steps_left: u32) -> usize {
        let new_draft = || Draft::new(state.clone(), u64::MAX, 0);
        for call in calls {
            assert!(!matches!(call, Call::Granted(place) if !place.exists(&new_draft())), "a holder has lost its key");
        }
        if steps_left == 0 {
            return 1;
        }
        let mut draft = new_draft();
        let is_freed = draft.run(|draft| draft.revoke(1)).is_ok();
        let mut orders = if is_freed { explore(&draft.state, calls, steps_left - 1) } else { 0 };
        for (index, fails) in (0..calls.len()).flat_map(|index| [(index, false), (index, true)]) {
            let (draft, ticket) = (&mut new_draft(), &ticket(2, 1 + index as i64));
            let granted_if = |has_turn, place| if has_turn { Call::Granted(place) } else { Call::Waiting(place) };
            let after = match (calls[index].clone(), fails) {
                (Call::Sent, false) => {
                    let Joined { place, has_turn, .. } = join(draft, ticket);
                    granted_if(has_turn, place)
                }
                (Call::Waiting(_), true) => Call::Failed,
                (Call::Waiting(place), false) => match next(draft, ticket, &place) {
                    Ok(Next::TakeTurn) => Call::Granted(place),
                    Ok(Next::Secure) => granted_if(draft.run(|draft| ticket.secure(draft, &place)).unwrap(), place),
                    Ok(Next::WaitBehind(_)) => continue,
                    Err(_) => Call::Failed,
                },
                (Call::Failed, false) if withdraw(draft, ticket) == Withdrawal::Done => Call::Ended,
                (Call::Failed, false) => Call::Failed,
                _ => continue,
            };
            let mut calls = calls.to_vec();
            calls[index] = after;
            orders += explore(&draft.state, &calls, steps_left - 1);
        }
        if calls.iter().all(|call| matches!(call, Call::Ended)) {
            assert!(state.keys.get(&"l/2".into()).is_none(), "all calls have failed, and the key stays");
        }
        orders.max(1)
    }

    #[test]
    fn in_any_order_a_holder_keeps_its_key_and_failed_calls_give_it_up() {
        assert!(explore(&held().state, &[Call::Sent, Call::Sent], 12) > 100);
        assert!(explore(&held().state, &[Call::Sent, Call::Sent, Call::Sent], 7) > 1000);
    }

    #[test]
    fn a_waiter_keeps_its_place_if_its_earlier_call_arrives_later() {
        let (draft, repeated, late) = (&mut held(), &ticket(2, 1), &ticket(2, 2));
        let place = join(draft, repeated).place;
        join(draft, late);
        assert_eq!(withdraw(draft, late), Withdrawal::Offered);
        assert_eq!(next(draft, repeated, &place), Ok(Next::Secure));
        assert_eq!(draft.run(|draft| repeated.secure(draft, &place)), Ok(false));
        assert_eq!(withdraw(draft, late), Withdrawal::Done);
        assert_eq!(next(draft, repeated, &place), Ok(Next::WaitBehind("l/1".into())));
    }

    #[test]
    fn a_failed_call_gives_up_a_key_that_is_first() {
        let (draft, waiter) = (&mut held(), &ticket(2, 1));
        let place = join(draft, waiter).place;
        assert_eq!(withdraw(draft, &ticket(1, 100)), Withdrawal::Done);
        assert_eq!(next(draft, waiter, &place), Ok(Next::TakeTurn));
    }

    #[test]
    fn a_checkpoint_has_the_owners() {
        let (state, mut log) = (held().state, Vec::new());
        Change::checkpoint(&state, None).for_each(|change| change.append_to(&mut log));
        let mut replay = Replay::new(State::default());
        replay.feed(&log, 0).unwrap();
        assert_eq!(replay.finish().unwrap().keys.callers.get(&Bytes::from("l/1")), Some(&100));
    }
}
