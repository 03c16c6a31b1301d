//! Questions about grants and leases, and the leader that answers them.
//!
//! In the simulator, time ends both: the lock gets a new token every [`GRANT`], and a lease's ID is the time when it ends.

use super::Node;
use crate::context::Context;
use crate::event_queue::{GRANT, MS, Micros};
use crate::events::{NodeInput, ProcessEvent};
use replcore::Event;
use std::sync::Arc;
use types::{AttemptId, FencingToken, GrantAnswer, GrantQuestion, PartitionId};

/// Events for replicas.
pub(super) type Events = Vec<(PartitionId, Event)>;

fn checked(checks: Vec<AttemptId>, answer: Option<GrantAnswer>) -> Events {
    let answer = answer.map(Arc::new);
    checks.into_iter().map(|check| (check.home, Event::GrantsChecked { check, answer: answer.clone() })).collect()
}

/// The way to the leader, or back. Sometimes it takes longer than a node waits.
fn delay(ctx: &mut Context) -> Micros {
    let longest =
        if !ctx.healed && ctx.random.chance(15) { 400 * MS } else { [MS, 5 * MS, 30 * MS][ctx.random.index(3)] };
    ctx.between(1, longest)
}

impl Node {
    /// Sends the questions that are due. Returns the events for checks that fail.
    pub(super) fn ask_about_grants(&mut self, ctx: &mut Context) -> Events {
        let Some(process) = &mut self.process else { return Vec::new() };
        let failed = process.grant_questions.give_up(ctx.now / MS);
        while let Some((number, question)) = process.grant_questions.next_question(ctx.now / MS) {
            let delay = delay(ctx);
            ctx.process(delay, self.machine, process.start, ProcessEvent::Input(NodeInput::AtLeader(number, question)));
        }
        checked(failed, None)
    }

    /// The question has reached the leader.
    pub(super) fn answer_as_leader(&self, ctx: &mut Context, number: u64, question: &GrantQuestion) {
        let Some(start) = self.start_number() else { return };
        let has_majority = ctx.healed || !ctx.random.chance(30);
        let answer = has_majority.then(|| {
            let (now, newest_token) = (ctx.now, FencingToken(1 + ctx.now / GRANT));
            let (alive, ended): (Vec<_>, Vec<_>) =
                question.leases.iter().copied().partition(|(lease, _)| now < lease.0 * MS);
            ctx.key_places.extend(alive);
            GrantAnswer {
                ended_tokens: question.tokens.iter().copied().filter(|token| *token != newest_token).collect(),
                ended_leases: ended.into_iter().map(|(lease, _)| lease).collect(),
                newest_token,
            }
        });
        let delay = delay(ctx);
        ctx.process(delay, self.machine, start, ProcessEvent::Input(NodeInput::FromLeader(number, answer)));
    }

    pub(super) fn hear_about_grants(&mut self, ctx: &Context, number: u64, answer: Option<GrantAnswer>) -> Events {
        let Some(process) = &mut self.process else { return Vec::new() };
        let questions = &mut process.grant_questions;
        let checks =
            if answer.is_some() { questions.on_answer(number, ctx.now / MS) } else { questions.on_failure(number) };
        checked(checks, answer)
    }
}

/// P89 (keys of leases): the leader repeats these to every node, also to one that is deposed without knowing it.
pub(super) fn leftovers(ctx: &Context) -> Events {
    let ended = ctx.key_places.iter().take_while(|(lease, _)| lease.0 * MS <= ctx.now);
    ended.map(|(lease, partition)| (*partition, Event::DeleteKeysOf { lease: *lease })).collect()
}
