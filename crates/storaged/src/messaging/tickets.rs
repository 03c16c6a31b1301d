//! P103 (early answers): the forwarded requests that can get two answers. The first one counts.

use crate::messaging::reply_to::ReplyTo;
use parking_lot::Mutex;
use replcore::Ticket;
use rustc_hash::FxHashMap;
use std::hash::{BuildHasher, RandomState};

#[derive(Debug)]
pub(crate) struct Tickets(Mutex<State>);

#[derive(Debug)]
struct State {
    last: u64,
    waiting: FxHashMap<Ticket, ReplyTo>,
}

impl Default for Tickets {
    /// They begin at a random number, so an answer to an earlier start of the node fits none, and no client can guess one.
    fn default() -> Tickets {
        Tickets(Mutex::new(State { last: RandomState::new().hash_one(()), waiting: FxHashMap::default() }))
    }
}

impl Tickets {
    /// The request's ordinary answer, or its failure, must take the ticket back.
    pub(crate) fn issue(&self, reply_to: ReplyTo) -> Ticket {
        let mut state = self.0.lock();
        state.last = state.last.wrapping_add(1);
        let ticket = Ticket(state.last);
        state.waiting.insert(ticket, reply_to);
        ticket
    }

    /// `None` if the request has its answer.
    pub(crate) fn take(&self, ticket: Ticket) -> Option<ReplyTo> {
        self.0.lock().waiting.remove(&ticket)
    }
}
