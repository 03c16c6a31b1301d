//! The role of a viewleader in its Raft group. Messages and JSON carry it as a name, which only this file interprets.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemberRole {
    Leader,
    Follower,
    /// A follower that answers, but lacks entries that were committed some seconds ago. No member says this of itself.
    Behind,
    Candidate,
    /// It receives the log, but doesn't vote.
    Learner,
    /// Its Raft has stopped.
    Shutdown,
    /// It is silent, or answers but doesn't work.
    Unreachable,
    /// A role of a later version.
    Unknown,
}

impl MemberRole {
    pub fn from_name(name: &str) -> MemberRole {
        use MemberRole::*;
        let mut known = [Leader, Follower, Behind, Candidate, Learner, Shutdown, Unreachable].into_iter();
        known.find(|role| role.name() == name).unwrap_or(Unknown)
    }

    pub fn name(self) -> &'static str {
        match self {
            MemberRole::Leader => "leader",
            MemberRole::Follower => "follower",
            MemberRole::Behind => "behind",
            MemberRole::Candidate => "candidate",
            MemberRole::Learner => "learner",
            MemberRole::Shutdown => "shutdown",
            MemberRole::Unreachable => "unreachable",
            MemberRole::Unknown => "unknown",
        }
    }

    pub fn is_leader(self) -> bool {
        self == MemberRole::Leader
    }

    pub fn is_reachable(self) -> bool {
        self != MemberRole::Unreachable
    }

    /// Whether it is a working voter: the leader, or a follower.
    pub fn is_voting(self) -> bool {
        matches!(self, MemberRole::Leader | MemberRole::Follower)
    }
}
