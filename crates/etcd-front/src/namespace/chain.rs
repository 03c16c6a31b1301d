//! P112 (chains of commits): the commits that a front has in flight.
//!
//! ```text
//! published ◄── commit 1 ◄── commit 2 ◄── commit 3      each has the head of the one before as its condition
//! ```
//!
//! In whichever order they arrive, the store takes a prefix of the chain. Their answers are handed out in the order of the chain.

use super::job::Job;
use super::loaded::Proposal;
use crate::storage::{Error, Head, PreparedSwap, Swap};
use futures::future::BoxFuture;
use futures::stream::FuturesOrdered;
use futures::{FutureExt, StreamExt};
use std::collections::VecDeque;
use std::time::Duration;

/// More bytes in flight would take memory, and only wait for the line.
const BYTES_MAX: u64 = 1 << 20;
/// A commit that takes longer has probably met an outage. Later writes would fail with it, so they wait outside the chain.
const OVERDUE: Duration = Duration::from_millis(500);

pub(super) struct Chain {
    /// The stored head that the oldest commit in flight replaces.
    pub(super) base: Head,
    links: VecDeque<Link>,
    answers: FuturesOrdered<BoxFuture<'static, Result<Swap, Error>>>,
}

/// A commit, and the jobs that it answers.
pub(super) struct Link {
    pub(super) proposal: Proposal,
    pub(super) jobs: Vec<Box<dyn Job>>,
}

impl Chain {
    pub(super) fn after(base: Head) -> Chain {
        Chain { base, links: VecDeque::new(), answers: FuturesOrdered::new() }
    }

    pub(super) fn in_flight(&self) -> usize {
        self.links.len()
    }

    /// The commit is sent by the next call of [`Chain::next_answer`].
    pub(super) fn push(&mut self, link: Link, swap: PreparedSwap) {
        self.links.push_back(link);
        self.answers.push_back(swap.send().boxed());
    }

    pub(super) fn newest(&self) -> Option<&Proposal> {
        self.links.back().map(|link| &link.proposal)
    }

    /// For how long another commit may still be added.
    pub(super) fn open_for(&self) -> Duration {
        let has_room = self.newest().is_some_and(|newest| newest.head.end.bytes_after(self.base.end) < BYTES_MAX);
        let oldest = self.links.front().filter(|_| has_room);
        oldest.map_or(Duration::ZERO, |oldest| OVERDUE.saturating_sub(oldest.proposal.began.elapsed()))
    }

    /// Takes the oldest commit out of the chain, with its answer. `None` if the chain is empty. Safe to cancel.
    pub(super) async fn next_answer(&mut self) -> Option<(Link, Result<Swap, Error>)> {
        let answer = self.answers.next().await?;
        Some((self.links.pop_front()?, answer))
    }

    /// Stops waiting for the commits in flight, and returns their jobs.
    pub(super) fn abandon(&mut self) -> impl Iterator<Item = Box<dyn Job>> {
        self.answers = FuturesOrdered::new();
        self.links.drain(..).flat_map(|link| link.jobs)
    }
}
