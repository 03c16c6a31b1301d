//! P86 (exact fences), P89 (keys of leases): what a primary asks the leading viewleader before a write with a fence or a lease.

use crate::ids::{FencingToken, LeaseId, PartitionId};
use std::collections::BTreeSet;

/// Asks whether these grants of locks, and these leases, still last.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct GrantQuestion {
    /// The grants, by their fencing tokens.
    pub tokens: BTreeSet<FencingToken>,
    /// Each lease with a partition that is about to get a key of it.
    pub leases: BTreeSet<(LeaseId, PartitionId)>,
}

impl GrantQuestion {
    /// Nothing more is added to a question of this length. So it fits into a message, and into an entry of the viewleaders' log.
    pub const FULL: usize = 1 << 15;

    /// The number of tokens and leases.
    pub fn len(&self) -> usize {
        self.tokens.len() + self.leases.len()
    }

    /// Whether there is nothing to ask.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Also asks what `other` asks.
    pub fn add(&mut self, other: &GrantQuestion) {
        self.tokens.extend(&other.tokens);
        self.leases.extend(&other.leases);
    }
}

/// The grants and leases of a question that have ended, or never began. All others still lasted when the leader got the question.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct GrantAnswer {
    /// The grants, by their fencing tokens.
    pub ended_tokens: BTreeSet<FencingToken>,
    /// The leases.
    pub ended_leases: BTreeSet<LeaseId>,
    /// The newest token of all locks.
    pub newest_token: FencingToken,
}
