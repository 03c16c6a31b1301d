//! Lets the transactions of one client take turns at contended keys, instead of racing.
//!
//! A key is *contended* for a while after it has cost a transaction an attempt. Other keys cost nothing here. A transaction gets
//! all its contended keys at once, and holds none while it waits, so there are no circles. Free keys go to the oldest transaction
//! that can use them, but none takes those that the very oldest waits for.
//!
//! Turns only save attempts: correctness doesn't depend on them. So a turn simply lapses if its function is slow.

use bytes::Bytes;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

/// How long a key stays contended after a conflict, or after a write that others have waited for.
const CONTENDED_FOR: Duration = Duration::from_secs(2);
/// How often, in the time of one turn, a waiter looks for turns that have lapsed.
const LOOKS_PER_TURN: u32 = 4;

#[derive(Debug, Default)]
pub(crate) struct Turns(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    last_ticket: u64,
    /// Until when each key is contended.
    contended: HashMap<Bytes, Instant>,
    /// The size at which `contended` is pruned.
    prunes_at: usize,
    /// The current turns, by ticket.
    holders: BTreeMap<u64, Turn>,
    /// The keys of all current turns.
    held: HashSet<Bytes>,
    /// By ticket, so the oldest first.
    waiting: BTreeMap<u64, Waiter>,
}

#[derive(Debug)]
struct Turn {
    keys: Vec<Bytes>,
    lapses_at: Instant,
}

#[derive(Debug)]
struct Waiter {
    keys: Vec<Bytes>,
    lasts: Duration,
    granted: oneshot::Sender<()>,
}

impl Table {
    fn next_ticket(&mut self) -> u64 {
        self.last_ticket += 1;
        self.last_ticket
    }

    /// Whether the ticket's turn includes all these keys.
    fn holds_all(&self, ticket: u64, keys: &[Bytes]) -> bool {
        let Some(turn) = self.holders.get(&ticket) else { return keys.is_empty() };
        let own: HashSet<&Bytes> = turn.keys.iter().collect();
        keys.iter().all(|key| own.contains(key))
    }

    /// Ends the ticket's turn or wait. Returns whether it had either.
    fn release(&mut self, ticket: u64) -> bool {
        let was_waiting = self.waiting.remove(&ticket).is_some();
        let Some(turn) = self.holders.remove(&ticket) else { return was_waiting };
        for key in &turn.keys {
            self.held.remove(key);
        }
        true
    }

    /// Gives a turn to each waiter whose keys are free, the oldest first.
    fn grant(&mut self) {
        for ticket in self.hold_free_keys() {
            let Some(Waiter { keys, lasts, granted }) = self.waiting.remove(&ticket) else { continue };
            self.holders.insert(ticket, Turn { keys, lapses_at: Instant::now() + lasts });
            // If its call was cancelled, the turn is released or lapses.
            let _cancelled = granted.send(());
        }
    }

    /// Marks the keys of the waiters that can have a turn now as held, and returns their tickets.
    fn hold_free_keys(&mut self) -> Vec<u64> {
        let mut tickets = Vec::new();
        // The keys of the oldest waiter that must go on waiting. No waiter has an empty list of keys.
        let mut reserved = HashSet::new();
        for (ticket, Waiter { keys, .. }) in &self.waiting {
            let is_free = keys.iter().all(|key| !self.held.contains(key) && !reserved.contains(key));
            if is_free {
                self.held.extend(keys.iter().cloned());
                tickets.push(*ticket);
            } else if reserved.is_empty() {
                reserved.extend(keys);
            }
        }
        tickets
    }

    fn end_lapsed(&mut self) {
        let now = Instant::now();
        let lapsed: Vec<u64> =
            self.holders.iter().filter(|(_, turn)| turn.lapses_at <= now).map(|(ticket, _)| *ticket).collect();
        if lapsed.is_empty() {
            return;
        }
        for ticket in lapsed {
            self.release(ticket);
        }
        self.grant();
    }

    /// Those of the keys that are contended now.
    fn contended<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) -> Vec<Bytes> {
        if self.contended.is_empty() {
            return Vec::new();
        }
        let now = Instant::now();
        keys.filter(|key| self.contended.get(*key).is_some_and(|until| now < *until)).cloned().collect()
    }
}

impl Turns {
    fn table(&self) -> MutexGuard<'_, Table> {
        // Nothing that runs under the lock can panic halfway.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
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
    has_left: AtomicBool,
}

impl Ticket {
    pub(crate) fn new(turns: Arc<Turns>, lasts: Duration, deadline: Instant) -> Ticket {
        let number = turns.table().next_ticket();
        Ticket { turns, number, lasts, deadline, has_left: AtomicBool::new(false) }
    }

    pub(crate) fn has_turn(&self) -> bool {
        self.turns.table().holders.contains_key(&self.number)
    }

    /// Waits for a turn at the contended ones among these keys, unless it has that already.
    pub(crate) async fn take_turn<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) {
        if self.has_left.load(Ordering::Relaxed) {
            return;
        }
        let Some(mut granted) = self.join_queue(keys) else { return };
        loop {
            // No task watches the turns, so the waiters end those that have lapsed.
            let next_look = Instant::now() + self.lasts / LOOKS_PER_TURN;
            if timeout_at(next_look.min(self.deadline), &mut granted).await.is_ok() {
                return;
            }
            if Instant::now() >= self.deadline {
                self.release();
                return;
            }
            self.turns.table().end_lapsed();
        }
    }

    /// Gives up the present turn, and queues for the contended keys. Returns `None` if the ticket holds them all already.
    fn join_queue<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) -> Option<oneshot::Receiver<()>> {
        let mut table = self.turns.table();
        let keys = table.contended(keys);
        if table.holds_all(self.number, &keys) {
            return None;
        }
        let (granted, receiver) = oneshot::channel();
        table.release(self.number);
        table.waiting.insert(self.number, Waiter { keys, lasts: self.lasts, granted });
        table.grant();
        Some(receiver)
    }

    /// These keys have cost the transaction an attempt.
    pub(crate) fn note_conflict<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) {
        let mut table = self.turns.table();
        let now = Instant::now();
        // A copy, because a key may keep the whole message that it arrived in.
        table.contended.extend(keys.map(|key| (Bytes::copy_from_slice(key), now + CONTENDED_FOR)));
        if table.contended.len() > table.prunes_at {
            table.contended.retain(|_, until| now < *until);
            table.prunes_at = 2 * table.contended.len();
        }
    }

    /// The transaction has changed these keys. If others wait, they would have lost an attempt, so the keys stay contended.
    pub(crate) fn note_success<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) {
        let mut table = self.turns.table();
        if table.waiting.is_empty() {
            return;
        }
        let prolonged = Instant::now() + CONTENDED_FOR;
        for key in keys {
            if let Some(until) = table.contended.get_mut(key) {
                *until = prolonged;
            }
        }
    }

    /// The transaction waits for no more turns.
    pub(crate) fn leave(&self) {
        self.has_left.store(true, Ordering::Relaxed);
        self.release();
    }

    /// Ends the turn, or the wait for it.
    pub(crate) fn release(&self) {
        let mut table = self.turns.table();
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
