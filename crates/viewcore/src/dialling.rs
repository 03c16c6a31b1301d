//! P110 (dialling): what a viewleader does if no other one can open a new connection to it.
//!
//! Raft, sessions and streams use connections that are open already, so none of them notices. But no new client reaches that
//! viewleader. Each viewleader dials the others, and tells them the result. From these reports, each one judges only itself.

use std::collections::BTreeSet;

/// How long all witnesses must fail. That is longer than a report from before this viewleader's start can last.
const CONFIRMED_AFTER_MS: u64 = 6_000;
/// A leader that gives way is silent for this long. If no other member has won an election by then, it leads again.
const SILENCE_MS: u64 = 3_000;
/// The least time between two such attempts.
const ATTEMPT_EVERY_MS: u64 = 30_000;

/// Another viewleader that answers and works.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Witness {
    pub id: u64,
    /// It votes, and has caught up.
    pub can_lead: bool,
    /// The members to which its last new connection has failed.
    pub undialled: BTreeSet<u64>,
}

/// The group, as one viewleader sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Members {
    pub own: u64,
    pub leads: bool,
    /// With this viewleader, and with those that are down.
    pub all: BTreeSet<u64>,
    pub witnesses: Vec<Witness>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Standing {
    #[default]
    Dialable,
    /// It has an alarm, and lets other members start an election first. It still votes, and leads if no other member can.
    Undialable,
    /// The same, and it acts as no leader, so that the others elect one.
    GivingWay,
}

/// What one viewleader remembers between two reviews.
#[derive(Clone, Debug, Default)]
pub struct Dialling {
    accused_since_ms: Option<u64>,
    gave_way_ms: Option<u64>,
}

impl Members {
    /// A witness that dials no member at all has a fault of its own, in its name server or its firewall, and is ignored.
    fn credible(&self) -> impl Iterator<Item = &Witness> {
        self.witnesses.iter().filter(|it| self.all.iter().any(|other| *other != it.id && !it.undialled.contains(other)))
    }

    fn is_accused(&self, member: u64) -> bool {
        let mut others = self.credible().filter(|witness| witness.id != member).peekable();
        others.peek().is_some() && others.all(|witness| witness.undialled.contains(&member))
    }

    /// Whether the members that can be dialled are a majority without this one.
    fn has_successors(&self) -> bool {
        self.credible().filter(|it| it.can_lead && !self.is_accused(it.id)).count() > self.all.len() / 2
    }
}

impl Dialling {
    /// Must be called about once a second.
    pub fn review(&mut self, now_ms: u64, members: &Members) -> Standing {
        self.accused_since_ms = members.is_accused(members.own).then(|| self.accused_since_ms.unwrap_or(now_ms));
        if self.accused_since_ms.is_none_or(|since_ms| now_ms < since_ms + CONFIRMED_AFTER_MS) {
            return Standing::Dialable;
        }
        let gave_way_within = |gave_way_ms: Option<u64>, ms| gave_way_ms.is_some_and(|at_ms| now_ms < at_ms + ms);
        if members.leads && members.has_successors() && !gave_way_within(self.gave_way_ms, ATTEMPT_EVERY_MS) {
            self.gave_way_ms = Some(now_ms);
        }
        if gave_way_within(self.gave_way_ms, SILENCE_MS) { Standing::GivingWay } else { Standing::Undialable }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Member 1 leads. Each witness comes with the members that it can't dial.
    fn group(size: u64, witnesses: &[(u64, &[u64])]) -> Members {
        let witness = |(id, undialled): &(u64, &[u64])| Witness {
            id: *id,
            can_lead: true,
            undialled: undialled.iter().copied().collect(),
        };
        Members { own: 1, leads: true, all: (1..=size).collect(), witnesses: witnesses.iter().map(witness).collect() }
    }

    /// Guards against a leader that stays although no client reaches it, and against one that leaves the group without a leader.
    #[test]
    fn a_leader_gives_way_only_if_that_helps() {
        let judge = |members: Members| {
            let mut dialling = Dialling::default();
            assert_eq!(dialling.review(0, &members), Standing::Dialable);
            dialling.review(CONFIRMED_AFTER_MS, &members)
        };
        let shut = || group(3, &[(2, &[1]), (3, &[1])]);
        assert_eq!(judge(shut()), Standing::GivingWay);
        assert_eq!(judge(group(5, &[(2, &[1, 5]), (3, &[1, 5]), (4, &[1, 5])])), Standing::GivingWay);
        assert_eq!(judge(Members { leads: false, ..shut() }), Standing::Undialable);
        assert_eq!(judge(group(3, &[(2, &[1])])), Standing::Undialable, "member 3 doesn't work");
        assert_eq!(judge(group(3, &[(2, &[1]), (3, &[1, 2])])), Standing::Undialable, "member 2 is shut too");
        assert_eq!(judge(group(3, &[(2, &[1]), (3, &[])])), Standing::Dialable, "one link is bad");
        assert_eq!(judge(group(3, &[(2, &[1, 3]), (3, &[1, 2])])), Standing::Dialable, "the name server is away");
        assert_eq!(judge(group(1, &[])), Standing::Dialable);
    }

    /// Guards against an election after a short fault, and against a silence that lasts although no other member takes over.
    #[test]
    fn giving_way_needs_a_lasting_fault_and_ends() {
        let (shut, open) = (group(3, &[(2, &[1]), (3, &[1])]), group(3, &[(2, &[]), (3, &[1])]));
        let mut dialling = Dialling::default();
        let gives_way = |second: &u64| {
            dialling.review(second * 1_000, if *second == 5 { &open } else { &shut }) == Standing::GivingWay
        };
        assert_eq!(Vec::from_iter((0..50).filter(gives_way)), [12, 13, 14, 42, 43, 44]);
    }
}
