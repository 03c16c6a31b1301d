//! Lets the transactions of one client take turns at contended keys, instead of racing.
//!
//! A key is *contended* for a while after it has cost a transaction an attempt. Other keys cost nothing here. A transaction gets
//! all its contended keys at once, and holds none while it waits, so there are no circles. Free keys go to the oldest transaction
//! that can use them, but none takes those that the very oldest waits for.
//!
//! Turns only save attempts: correctness doesn't depend on them. So a turn simply lapses if its function is slow.

use bytes::Bytes;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

/// How long a key stays contended after a conflict, or after a write that others have waited for.
const CONTENDED_FOR: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct Turns(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    last_ticket: u64,
    /// Until when.
    contended: HashMap<Bytes, Instant>,
    /// The size at which `contended` is pruned.
    prunes_at: usize,
    /// By ticket: the keys, and when the turn lapses.
    holders: BTreeMap<u64, (Vec<Bytes>, Instant)>,
    held: HashSet<Bytes>,
    /// By ticket, so the oldest first.
    waiting: BTreeMap<u64, Waiter>,
}

#[derive(Debug)]
struct Waiter {
    keys: Vec<Bytes>,
    lasts: Duration,
    granted: oneshot::Sender<()>,
}

impl Table {
    fn release(&mut self, ticket: u64) -> bool {
        let keys = self.holders.remove(&ticket).map(|(keys, _)| keys);
        keys.iter().flatten().for_each(|key| drop(self.held.take(key)));
        self.waiting.remove(&ticket).is_some() || keys.is_some()
    }

    fn grant(&mut self) {
        let mut reserved: Option<HashSet<Bytes>> = None;
        let held = &mut self.held;
        let granted = self.waiting.extract_if(.., |_, Waiter { keys, .. }| {
            let is_taken = |key| held.contains(key) || reserved.as_ref().is_some_and(|reserved| reserved.contains(key));
            let is_free = !keys.iter().any(is_taken);
            match is_free {
                true => held.extend(keys.iter().cloned()),
                false => drop(reserved.get_or_insert_with(|| keys.iter().cloned().collect())),
            }
            is_free
        });
        for (ticket, Waiter { keys, lasts, granted }) in granted {
            self.holders.insert(ticket, (keys, Instant::now() + lasts));
            // If its call was cancelled, the turn is released or lapses.
            let _cancelled = granted.send(());
        }
    }

    fn end_lapsed(&mut self) {
        let now = Instant::now();
        let lapsed: Vec<u64> = self.holders.iter().filter(|(_, (_, end))| *end <= now).map(|(id, _)| *id).collect();
        if lapsed.into_iter().fold(false, |_, ticket| self.release(ticket)) {
            self.grant();
        }
    }

    fn contended<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) -> Vec<Bytes> {
        if self.contended.is_empty() {
            return Vec::new();
        }
        let now = Instant::now();
        keys.filter(|key| self.contended.get(*key).is_some_and(|until| now < *until)).cloned().collect()
    }
}

/// One transaction's place in the queue. It keeps its age through all its attempts.
#[derive(Debug)]
pub(crate) struct Ticket {
    turns: Arc<Turns>,
    number: u64,
    /// How long a turn lasts at most.
    lasts: Duration,
    /// No wait goes beyond this.
    deadline: Instant,
}

impl Ticket {
    pub(crate) fn new(turns: Arc<Turns>, lasts: Duration, deadline: Instant) -> Ticket {
        let mut ticket = Ticket { turns, number: 0, lasts, deadline };
        ticket.number = {
            let mut table = ticket.table();
            table.last_ticket += 1;
            table.last_ticket
        };
        ticket
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        // Nothing that runs under the lock can panic halfway.
        self.turns.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn has_turn(&self) -> bool {
        self.table().holders.contains_key(&self.number)
    }

    /// Waits for a turn at the contended ones among these keys, unless it has that already.
    pub(crate) async fn take_turn<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) {
        let (granted, mut turn) = oneshot::channel();
        {
            let mut table = self.table();
            let keys = table.contended(keys);
            let own: HashSet<_> = table.holders.get(&self.number).into_iter().flat_map(|(keys, _)| keys).collect();
            if keys.iter().all(|key| own.contains(key)) {
                return;
            }
            table.release(self.number);
            table.waiting.insert(self.number, Waiter { keys, lasts: self.lasts, granted });
            table.grant();
        }
        while timeout_at(self.deadline.min(Instant::now() + self.lasts / 4), &mut turn).await.is_err() {
            if Instant::now() >= self.deadline {
                return self.release();
            }
            self.table().end_lapsed();
        }
    }

    /// These keys have cost the transaction an attempt.
    pub(crate) fn note_conflict<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) {
        let (mut table, now) = (self.table(), Instant::now());
        // A copy, because a key may keep the whole message that it arrived in.
        table.contended.extend(keys.map(|key| (Bytes::copy_from_slice(key), now + CONTENDED_FOR)));
        if table.contended.len() > table.prunes_at {
            table.contended.retain(|_, until| now < *until);
            table.prunes_at = 2 * table.contended.len();
        }
    }

    /// The transaction has changed these keys. If others wait, they would have lost an attempt.
    pub(crate) fn note_success<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) {
        let mut table = self.table();
        if !table.waiting.is_empty() {
            let until = Instant::now() + CONTENDED_FOR;
            keys.for_each(|key| table.contended.get_mut(key).into_iter().for_each(|end| *end = until));
        }
    }

    /// Ends the turn, or the wait for it.
    pub(crate) fn release(&self) {
        let mut table = self.table();
        if table.release(self.number) {
            table.grant();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    const LASTS: Duration = Duration::from_millis(200);

    fn tickets<const COUNT: usize>(contended: &[Bytes]) -> [Ticket; COUNT] {
        let (turns, deadline) = (Arc::<Turns>::default(), Instant::now() + 5 * LASTS);
        let tickets = std::array::from_fn(|_| Ticket::new(turns.clone(), LASTS, deadline));
        tickets[0].note_conflict(contended.iter());
        tickets
    }

    /// Guards against a transaction that needs two keys, and starves behind those that need one.
    #[tokio::test(start_paused = true)]
    async fn nobody_takes_what_the_oldest_waits_for() {
        let keys = ["a", "b", "c"].map(Bytes::from);
        let [first, both, second, apart] = tickets(&keys);
        first.take_turn(keys[..1].iter()).await;
        for (ticket, wanted) in [(&both, &keys[..2]), (&second, &keys[1..2]), (&apart, &keys[2..])] {
            let _queued = ticket.take_turn(wanted.iter()).now_or_never();
        }
        let turns = || [&both, &second, &apart].map(Ticket::has_turn);
        assert_eq!(turns(), [false, false, true]);
        first.release();
        assert_eq!(turns(), [true, false, true]);
        both.release();
        assert_eq!(turns(), [false, true, true]);
    }

    /// Guards against a slow or nested function that blocks the others, and against a queue for uncontended keys.
    #[tokio::test(start_paused = true)]
    async fn turns_lapse_and_contention_ends() {
        let (keys, began) = ([Bytes::from("a")], Instant::now());
        let [slow, next, later] = tickets(&keys);
        slow.take_turn(keys.iter()).await;
        next.take_turn(keys.iter()).await;
        assert_eq!((began.elapsed(), next.has_turn(), slow.has_turn()), (LASTS, true, false));
        tokio::time::advance(CONTENDED_FOR).await;
        assert!(later.take_turn(keys.iter()).now_or_never().is_some() && !later.has_turn());
    }
}
