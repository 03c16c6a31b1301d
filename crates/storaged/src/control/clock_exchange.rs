//! P30 (agreed time): the node and the viewleaders compare their clocks, along with the heartbeats.

use daemon::AgreedClock;
use types::{NodeId, View};
use wire::v1;

pub(crate) struct ClockExchange {
    agreed_clock: AgreedClock,
    last_question: u64,
    /// The answer to the leader's last question. The next heartbeat carries it.
    answer: Option<v1::ClockAnswer>,
}

impl ClockExchange {
    pub(crate) fn new(agreed_clock: AgreedClock) -> ClockExchange {
        ClockExchange { agreed_clock, last_question: 0, answer: None }
    }

    /// The clock question to send with a registration.
    pub(super) fn ask(&self) -> u64 {
        self.agreed_clock.ask()
    }

    pub(super) fn add_to(&mut self, heartbeat: &mut v1::Heartbeat) {
        heartbeat.clock_question = self.agreed_clock.ask_again(&mut self.last_question);
        heartbeat.clock_answer = self.answer.take();
    }

    /// Takes the leader's clock question (0 if it asks none), and the leader's answer to this node's question.
    pub(super) fn receive(&mut self, question: u64, answer: Option<v1::ClockAnswer>) {
        self.answer = self.agreed_clock.answer(question, &[]).or(self.answer.take());
        answer.into_iter().for_each(|answer| self.agreed_clock.hear_of_others(answer));
    }

    /// Gives the agreed clock the nodes of the view. It must know them before this node serves anything.
    pub(super) fn follow(&self, own: NodeId, view: &View) {
        self.agreed_clock.follow_view(own, view);
    }
}
