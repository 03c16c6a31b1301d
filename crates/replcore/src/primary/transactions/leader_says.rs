//! P86 (exact fences), P89 (keys of leases): what a write has to ask the leading viewleader, and what the answer means for it.

use crate::answer::Answer;
use crate::local_replica::LocalReplica;
use types::{
    ErrorCode, Fence, GrantAnswer, GrantQuestion, Lifetime, Mutation, PartitionId, ProtocolLevel, TransactionOperation,
    TransactionPart,
};

/// How far a write's check has come.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LeaderSays<'a> {
    NotAsked,
    /// No leader has answered in time.
    Nothing,
    /// The write's keys have been held since before the question.
    Answer(&'a GrantAnswer),
}

impl LeaderSays<'_> {
    /// Whether a write with this question has to wait for a check.
    pub(crate) fn must_ask(self, question: &GrantQuestion) -> bool {
        matches!(self, LeaderSays::NotAsked) && !question.is_empty()
    }

    /// Why a write with this question must not take effect.
    pub(crate) fn refusal(self, question: &GrantQuestion) -> Option<Answer> {
        let answer = match self {
            LeaderSays::NotAsked => return None,
            LeaderSays::Nothing => return Some(Answer::Error(ErrorCode::NoLeader)),
            LeaderSays::Answer(answer) => answer,
        };
        if !question.tokens.is_disjoint(&answer.ended_tokens) {
            return Some(Answer::Fenced { newest: answer.newest_token });
        }
        let mut leases = question.leases.iter().map(|(lease, _)| *lease);
        leases.find(|lease| answer.ended_leases.contains(lease)).map(Answer::LeaseEnded)
    }
}

pub(crate) fn question_of_mutation(local: &LocalReplica, mutation: &Mutation) -> GrantQuestion {
    question(local, mutation.fence.as_ref(), mutation.kind.lifetime().map(|lifetime| (lifetime, local.partition)))
}

/// A transaction that only reads has no effect to refuse, so it needs no leader.
pub(super) fn question_of_transaction(local: &LocalReplica, parts: &[(PartitionId, TransactionPart)]) -> GrantQuestion {
    let steps = || {
        parts.iter().flat_map(|(partition, part)| part.then.iter().chain(&part.otherwise).map(|it| (&it.1, *partition)))
    };
    let fence = parts.first().and_then(|(_, part)| part.fence.as_ref());
    let lifetimes = steps().filter_map(|(step, partition)| match step {
        TransactionOperation::Edit { edit, .. } => Some((edit.lifetime()?, partition)),
        _ => None,
    });
    question(local, fence.filter(|_| steps().any(|(step, _)| step.writes())), lifetimes)
}

fn question(
    local: &LocalReplica,
    fence: Option<&Fence>,
    lifetimes: impl IntoIterator<Item = (Lifetime, PartitionId)>,
) -> GrantQuestion {
    let mut question = GrantQuestion::default();
    // P83 (protocol level): a leader of 0.7 can't answer.
    if local.level < ProtocolLevel::V0_8 {
        return question;
    }
    question.tokens.extend(fence.into_iter().flat_map(Fence::tokens));
    for (lifetime, partition) in lifetimes {
        if let Lifetime::Lease(lease) = lifetime {
            question.leases.insert((lease, partition));
        }
    }
    question
}
