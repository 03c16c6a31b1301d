//! P30 (agreed time): the node and the viewleaders compare their clocks, along with the heartbeats.

use daemon::Calendar;
use types::{NodeId, View};
use wire::v1;

pub(crate) struct ClockExchange {
    calendar: Calendar,
    last_question: u64,
    /// For the next heartbeat.
    answer: Option<v1::ClockAnswer>,
}

impl ClockExchange {
    pub(crate) fn new(calendar: Calendar) -> ClockExchange {
        ClockExchange { calendar, last_question: 0, answer: None }
    }

    /// The question for a registration.
    pub(super) fn ask(&self) -> u64 {
        self.calendar.ask()
    }

    pub(super) fn add_to(&mut self, heartbeat: &mut v1::Heartbeat) {
        heartbeat.clock_question = self.calendar.ask_again(&mut self.last_question);
        heartbeat.clock_answer = self.answer.take();
    }

    /// Takes the leader's question, which may be 0, and its answer.
    pub(super) fn hear(&mut self, question: u64, answer: Option<v1::ClockAnswer>) {
        self.answer = self.calendar.answer(question, &[]).or(self.answer.take());
        answer.into_iter().for_each(|answer| self.calendar.hear_of_others(answer));
    }

    /// The calendar must know the other nodes before this one serves anything.
    pub(super) fn follow(&self, own: NodeId, view: &View) {
        self.calendar.follow_view(own, view);
    }
}
