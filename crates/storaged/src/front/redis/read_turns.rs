//! Limits how many reads run at a time without memory for a large value. Each of them needs a *turn*.
//!
//! When turns are short, a connection waits for several at once. So its pipelined commands still leave together, and their
//! replies need only one write.

use futures::FutureExt;
use futures::future::BoxFuture;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};

/// If all of these reads find a large value, they take 128 MiB.
static TURNS: Semaphore = Semaphore::const_new(128);
/// What a connection waits for if more commands have arrived.
const PIPELINED_TURNS: u32 = 16;
/// A longer wait means that reads hang. Each command then waits by itself, so that its deadline begins.
const WAIT_MAX: Duration = Duration::from_millis(50);

pub(super) type Turn = SemaphorePermit<'static>;

/// Waits for a single turn.
pub(super) async fn turn() -> Option<Turn> {
    TURNS.acquire().await.ok()
}

/// The turns of one connection.
pub(super) struct ReadTurns {
    all: &'static Semaphore,
    unused: Option<Turn>,
    awaited: Option<BoxFuture<'static, Option<Turn>>>,
    has_waited_in_vain: bool,
}

impl Default for ReadTurns {
    fn default() -> ReadTurns {
        ReadTurns { all: &TURNS, unused: None, awaited: None, has_waited_in_vain: false }
    }
}

impl ReadTurns {
    /// Whether the next read has to wait until [`ReadTurns::poll`] is ready.
    pub(super) fn delay_read(&mut self, more_follow: bool) -> bool {
        if self.awaited.is_some() {
            return true;
        }
        self.unused =
            self.unused.take().filter(|turns| turns.num_permits() > 0).or_else(|| self.all.try_acquire().ok());
        if self.unused.is_some() {
            self.has_waited_in_vain = false;
        } else if !self.has_waited_in_vain {
            let turns = self.all.acquire_many(if more_follow { PIPELINED_TURNS } else { 1 });
            self.awaited = Some(tokio::time::timeout(WAIT_MAX, turns).map(|turns| turns.ok()?.ok()).boxed());
        }
        self.awaited.is_some()
    }

    pub(super) fn are_awaited(&self) -> bool {
        self.awaited.is_some()
    }

    /// Ready once, when the wait is over.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Some(awaited) = &mut self.awaited else { return Poll::Pending };
        self.unused = ready!(awaited.poll_unpin(context));
        (self.awaited, self.has_waited_in_vain) = (None, self.unused.is_none());
        Poll::Ready(())
    }

    /// The turn for a read that nothing delays. `None` after a wait in vain.
    pub(super) fn take(&mut self) -> Option<Turn> {
        self.unused.as_mut()?.split(1)
    }

    /// Leaves the turns that were not taken to other connections.
    pub(super) fn release(&mut self) {
        self.unused = None;
    }

    /// Also leaves the queue. Otherwise a connection that can't go on would collect turns.
    pub(super) fn give_up(&mut self) {
        (self.unused, self.awaited) = (None, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;

    /// Guards against more reads than turns, against turns that get lost, and against commands whose deadline never begins
    /// because other reads hang.
    #[tokio::test]
    async fn a_connection_waits_for_several_turns_but_not_for_long() {
        static ALL: Semaphore = Semaphore::const_new(20);
        let mut turns = ReadTurns { all: &ALL, ..ReadTurns::default() };
        let others = ALL.try_acquire_many(20).unwrap();
        assert!(turns.delay_read(true));
        poll_fn(|context| turns.poll(context)).await;
        assert!(!turns.delay_read(true) && turns.take().is_none(), "it has waited in vain");
        drop(others);
        assert!(!turns.delay_read(true));
        let (own, others) = (turns.take().unwrap(), ALL.try_acquire_many(19).unwrap());
        assert!(turns.delay_read(true));
        drop(others);
        poll_fn(|context| turns.poll(context)).await;
        assert_eq!(ALL.available_permits(), 19 - PIPELINED_TURNS as usize);
        drop(own);
        turns.release();
        assert_eq!(ALL.available_permits(), 20);
    }
}
