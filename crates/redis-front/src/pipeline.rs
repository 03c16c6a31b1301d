//! The commands of one client that run at the same time. They end in any order, and leave in the order in which they came.
//!
//! Commands for different keys may run together. Those for the same key run one after the other, so they take effect in order.

use crate::gateway::Answer;
use crate::reply::Protocol;
use crate::session::{Begun, Update};
use futures::FutureExt;
use futures::future::BoxFuture;
use rustc_hash::{FxBuildHasher, FxHashSet};
use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::task::{Context, Poll};

/// An idle connection keeps room for so many commands.
const IDLE_CAPACITY: usize = 4;

/// A command that has ended.
pub(crate) enum Ended {
    Answered(Answer),
    Update(Update),
}

enum Stage {
    Answering(BoxFuture<'static, Answer>),
    Updating(BoxFuture<'static, Update>),
    Ended(Ended),
}

struct Running {
    stage: Stage,
    /// How many of [`Pipeline::keys`] are its own.
    key_count: usize,
    /// Later commands wait.
    is_alone: bool,
    /// What the client understood when it sent the command.
    protocol: Protocol,
}

#[derive(Default)]
pub(crate) struct Pipeline {
    running: VecDeque<Running>,
    /// The hashes of their keys, in the same order. Two keys with the same hash only cause a needless wait.
    keys: VecDeque<u64>,
    /// The same as a set. No two commands share one.
    busy: FxHashSet<u64>,
}

impl Pipeline {
    pub(crate) fn len(&self) -> usize {
        self.running.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.running.is_empty()
    }

    /// Whether the next command must not even be understood yet.
    pub(crate) fn is_blocked(&self) -> bool {
        self.running.back().is_some_and(|last| last.is_alone)
    }

    /// Whether the command has to wait for earlier ones.
    pub(crate) fn delays(&self, command: &Begun) -> bool {
        let is_busy = |key| self.busy.contains(&FxBuildHasher.hash_one(key));
        !self.is_empty() && (command.is_alone() || command.keys().iter().any(is_busy))
    }

    /// Starts a command that nothing [delays](Pipeline::delays).
    pub(crate) fn start(&mut self, command: Begun, protocol: Protocol) {
        let (key_count, is_alone) = (command.keys().len(), command.is_alone());
        for hash in command.keys().iter().map(|key| FxBuildHasher.hash_one(key)) {
            self.keys.push_back(hash);
            self.busy.insert(hash);
        }
        let stage = match command {
            Begun::Done(reply) => Stage::Ended(Ended::Answered(reply.into())),
            Begun::Keys(_, answer) | Begun::Alone(answer) => Stage::Answering(answer),
            Begun::Update(update) => Stage::Updating(update),
        };
        self.running.push_back(Running { stage, key_count, is_alone, protocol });
    }

    /// Lets all commands make progress. Ready if the first one has ended.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        for Running { stage, .. } in &mut self.running {
            let ended = match stage {
                Stage::Answering(answer) => answer.poll_unpin(context).map(Ended::Answered),
                Stage::Updating(update) => update.poll_unpin(context).map(Ended::Update),
                Stage::Ended(_) => continue,
            };
            if let Poll::Ready(ended) = ended {
                *stage = Stage::Ended(ended);
            }
        }
        if self.running.front().is_some_and(Running::has_ended) { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Removes the first command, if it has ended.
    pub(crate) fn pop(&mut self) -> Option<(Ended, Protocol)> {
        let Running { stage, key_count, protocol, .. } = self.running.pop_front_if(|first| first.has_ended())?;
        for hash in self.keys.drain(..key_count) {
            self.busy.remove(&hash);
        }
        if self.running.is_empty() {
            self.running.shrink_to(IDLE_CAPACITY);
        }
        if let Stage::Ended(ended) = stage { Some((ended, protocol)) } else { None }
    }
}

impl Running {
    fn has_ended(&self) -> bool {
        matches!(self.stage, Stage::Ended(_))
    }
}
