//! P30 (agreed time): a node compares its wall clock with those of the other nodes and of the viewleaders.
//!
//! Only seeds with wrong clocks do so. In the others, every node simply knows the time.

use super::Node;
use crate::context::Context;
use crate::event_queue::{MS, WALL_CLOCK_MS};
use crate::events::{NodeInput, ProcessEvent, WorldEvent};
use crate::network::Endpoint;
use types::clocks::{ClockReading, LocalTime};
use types::{Time, View};

fn true_ms(ctx: &Context) -> u64 {
    WALL_CLOCK_MS + ctx.now / MS
}

impl Node {
    fn local_time(&self, ctx: &Context) -> LocalTime {
        LocalTime { calendar_ms: true_ms(ctx).saturating_add_signed(self.ahead_ms), steady_ms: 1 + ctx.now / MS }
    }

    /// The agreed time. Whatever the node's wall clock shows, the true time must lie within it.
    pub(super) fn time(&mut self, ctx: &mut Context) -> Time {
        let local = self.local_time(ctx);
        let (Some(process), 1..) = (&mut self.process, ctx.plan.faults.wrong_clock) else {
            return Time::exactly(true_ms(ctx));
        };
        let time = process.clocks.time(local);
        if !(time.earliest_ms..=time.latest_ms).contains(&true_ms(ctx)) {
            let what = format!("node {} believes {time:?} at {}", self.machine, true_ms(ctx));
            ctx.invariants.violated("agreed time", what);
        }
        time
    }

    pub(super) fn expect_clocks(&mut self, ctx: &Context, view: &View) {
        if let (Some(process), Some(id), 1..) =
            (&mut self.process, ctx.disks[self.machine].id, ctx.plan.faults.wrong_clock)
        {
            process.clocks.follow_view(id, view);
        }
    }

    /// Questions get lost here, so a node that is in doubt keeps asking.
    pub(super) fn ask_for_time(&mut self, ctx: &mut Context) {
        let (local, is_settled) = (self.local_time(ctx), self.time(ctx).is_settled);
        let (Some(process), 1..) = (&mut self.process, ctx.plan.faults.wrong_clock) else { return };
        let last = if is_settled { process.clock_question } else { 0 };
        let Some(question) = process.clocks.ask_again(local, last) else { return };
        process.clock_question = question;
        let (here, start) = (self.machine, process.start);
        for node in (0..ctx.plan.nodes).filter(|node| *node != here) {
            let what = ProcessEvent::Input(NodeInput::ClockQuestion { from: here, start, question });
            let event = WorldEvent::Process { node, start: ctx.starts[node], what };
            ctx.send(Endpoint::Node(here), Endpoint::Node(node), event);
        }
        let reading = ClockReading { address: "viewleaders:1".to_owned(), time_ms: true_ms(ctx), error_ms: 0 };
        let what = ProcessEvent::Input(NodeInput::ClockAnswer { question, reading });
        ctx.send(Endpoint::Viewleaders, Endpoint::Node(here), WorldEvent::Process { node: here, start, what });
    }

    pub(super) fn tell_time(&self, ctx: &mut Context, to: usize, start: u64, question: u64) {
        let (address, time_ms) = (format!("node{}:1", self.machine), self.local_time(ctx).calendar_ms);
        let reading = ClockReading { address, time_ms, error_ms: 0 };
        let what = ProcessEvent::Input(NodeInput::ClockAnswer { question, reading });
        ctx.send(Endpoint::Node(self.machine), Endpoint::Node(to), WorldEvent::Process { node: to, start, what });
    }

    pub(super) fn hear_time(&mut self, ctx: &Context, question: u64, reading: ClockReading) {
        let local = self.local_time(ctx);
        if let Some(process) = &mut self.process {
            process.clocks.hear(local, question, reading);
        }
    }
}
