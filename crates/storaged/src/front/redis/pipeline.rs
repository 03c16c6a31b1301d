//! The commands of one client that run at the same time. They end in any order, and leave in the order in which they came.
//!
//! Commands for different keys may run together. Those for the same key run one after the other, so they take effect in order.

use super::direct_command::DirectCommand;
use super::execution;
use super::gateway::{Answer, Gateway, SentCall};
use super::read_turns::ReadTurns;
use super::reply::Protocol;
use super::session::{Begun, Update};
use super::single_request::SingleRequest;
use crate::mail::outbox::client::ClientOutbox;
use futures::FutureExt;
use futures::future::BoxFuture;
use rustc_hash::{FxBuildHasher, FxHashMap};
use std::collections::VecDeque;
use std::collections::hash_map::Entry;
use std::hash::BuildHasher;
use std::sync::Arc;
use std::task::{Context, Poll};
use wire::v1;
use wire::v1::request::Operation;

/// An idle connection keeps room for so many commands.
const IDLE_CAPACITY: usize = 4;

/// A command that has ended.
pub(super) enum Ended {
    Answered(Answer),
    Update(Update),
}

#[allow(clippy::large_enum_variant, reason = "the large one is the common one, and a box would cost time")]
enum Stage {
    Direct(DirectCommand),
    Future(BoxFuture<'static, Ended>),
    Ended(Ended),
}

struct Running {
    /// `None` only while it moves to the next stage.
    stage: Option<Stage>,
    /// How many of [`Pipeline::keys`] are its own.
    key_count: usize,
    /// Later commands wait.
    is_alone: bool,
    /// What the client understood when it sent the command.
    protocol: Protocol,
}

pub(super) struct Pipeline {
    running: VecDeque<Running>,
    /// Commands are numbered. This is the number of the first running one.
    first: u64,
    /// The hashes of their keys, in the same order. Two keys with the same hash only cause a needless wait.
    keys: VecDeque<u64>,
    /// How often each hash is among the first `counted` keys. A client that does not pipeline never needs them counted.
    busy: FxHashMap<u64, usize>,
    counted: usize,
    /// Receives the answers to direct commands, under their numbers.
    outbox: Arc<ClientOutbox>,
    /// Empty between polls.
    answers: Vec<v1::Response>,
    pub(super) turns: ReadTurns,
}

fn hash_of(key: &[u8]) -> u64 {
    FxBuildHasher.hash_one(key)
}

impl Pipeline {
    pub(super) fn new() -> Pipeline {
        Pipeline {
            running: VecDeque::new(),
            first: 0,
            keys: VecDeque::new(),
            busy: FxHashMap::default(),
            counted: 0,
            outbox: Arc::new(ClientOutbox::for_calls()),
            answers: Vec::new(),
            turns: ReadTurns::default(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.running.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    /// Whether the next command must not even be understood yet.
    pub(super) fn is_blocked(&self) -> bool {
        self.running.back().is_some_and(|last| last.is_alone)
    }

    /// Whether the command has to wait for earlier ones, or for its turn.
    pub(super) fn delays(&mut self, command: &Begun, more_follow: bool) -> bool {
        let is_read = matches!(command, Begun::Plan(_, plan) if plan.single_step().is_some_and(SingleRequest::is_read));
        self.conflicts_with(command) || is_read && self.turns.delay_read(more_follow)
    }

    fn conflicts_with(&mut self, command: &Begun) -> bool {
        if self.is_empty() {
            return false;
        }
        self.keys.range(self.counted..).for_each(|hash| *self.busy.entry(*hash).or_default() += 1);
        self.counted = self.keys.len();
        command.is_alone() || command.keys().any(|key| self.busy.contains_key(&hash_of(key)))
    }

    /// Starts a command that nothing [delays](Pipeline::delays).
    pub(super) fn start(&mut self, command: Begun, protocol: Protocol) {
        let (keys_before, is_alone) = (self.keys.len(), command.is_alone());
        self.keys.extend(command.keys().map(|key| hash_of(key)));
        let number = self.first + self.running.len() as u64;
        let stage = match command {
            Begun::Done(reply) => Stage::Ended(Ended::Answered(reply.into())),
            Begun::Plan(gateway, plan) => {
                match DirectCommand::send(gateway, plan, &mut self.turns, &self.outbox, number) {
                    Ok(direct) => Stage::Direct(direct),
                    Err((gateway, plan)) => {
                        answered_by(async move { execution::run(&gateway, plan).await.unwrap_or_else(Answer::from) })
                    }
                }
            }
            Begun::Keys(_, answer) | Begun::Alone(answer) => answered_by(answer),
            Begun::Update(update) => Stage::Future(update.map(Ended::Update).boxed()),
        };
        let key_count = self.keys.len() - keys_before;
        self.running.push_back(Running { stage: Some(stage), key_count, is_alone, protocol });
    }

    /// For an empty pipeline: sends a request that does not take its place yet.
    pub(super) fn send_first(&mut self, gateway: &Gateway, operation: Operation) -> Option<SentCall> {
        let call = gateway.send(operation, &mut self.turns, &self.outbox, self.first);
        self.turns.release();
        call
    }

    /// Ready when the attempt of [`Pipeline::send_first`] is over.
    pub(super) fn poll_first(&mut self, gateway: &Gateway, call: &mut SentCall, context: &mut Context<'_>) -> Poll<()> {
        self.outbox.take_answers(context, &mut self.answers);
        if let Some(response) = self.answers.pop() {
            gateway.has_answer(call, response);
        }
        call.poll_settled(context)
    }

    /// The request of [`Pipeline::send_first`] takes its place.
    pub(super) fn continue_first(&mut self, command: DirectCommand, key: &[u8], protocol: Protocol) {
        self.keys.push_back(hash_of(key));
        self.running.push_back(Running {
            stage: Some(Stage::Direct(command)),
            key_count: 1,
            is_alone: false,
            protocol,
        });
    }

    /// Lets all commands make progress. Ready if the first one has ended.
    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        self.outbox.take_answers(context, &mut self.answers);
        for response in self.answers.drain(..) {
            let place = response.number.checked_sub(self.first).and_then(|place| self.running.get_mut(place as usize));
            if let Some(Running { stage: Some(Stage::Direct(direct)), .. }) = place {
                direct.gateway.has_answer(&mut direct.call, response);
            }
        }
        for Running { stage, .. } in &mut self.running {
            if let Some(Stage::Direct(direct)) = stage
                && direct.call.poll_settled(context).is_ready()
                && let Some(Stage::Direct(direct)) = stage.take()
            {
                *stage = Some(direct.end().map_or_else(answered_by, |answer| Stage::Ended(Ended::Answered(answer))));
            }
            if let Some(Stage::Future(future)) = stage
                && let Poll::Ready(ended) = future.poll_unpin(context)
            {
                *stage = Some(Stage::Ended(ended));
            }
        }
        if self.running.front().is_some_and(Running::has_ended) { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Removes the first command, if it has ended.
    pub(super) fn pop(&mut self) -> Option<(Ended, Protocol)> {
        let Running { stage, key_count, protocol, .. } = self.running.pop_front_if(|first| first.has_ended())?;
        self.first += 1;
        let counted = key_count.min(self.counted);
        self.counted -= counted;
        for hash in self.keys.drain(..key_count).take(counted) {
            if let Entry::Occupied(mut count) = self.busy.entry(hash) {
                *count.get_mut() -= 1;
                if *count.get() == 0 {
                    count.remove();
                }
            }
        }
        if self.running.is_empty() {
            // The next command then takes the first place again, which is still in the processor's cache.
            self.running.clear();
            self.running.shrink_to(IDLE_CAPACITY);
        }
        match stage {
            Some(Stage::Ended(ended)) => Some((ended, protocol)),
            _ => None,
        }
    }
}

impl Running {
    fn has_ended(&self) -> bool {
        matches!(self.stage, Some(Stage::Ended(_)))
    }
}

fn answered_by(answer: impl Future<Output = Answer> + Send + 'static) -> Stage {
    Stage::Future(answer.map(Ended::Answered).boxed())
}
