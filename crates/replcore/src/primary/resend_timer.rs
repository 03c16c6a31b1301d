//! How long to wait for an answer before a message is repeated.

/// Counts ticks without an answer.
#[derive(Clone, Copy, Hash, Debug)]
pub(crate) struct ResendTimer {
    pub(super) silent_ticks: u32,
    /// Doubles with each repetition, up to sixteen times `first_ticks`.
    interval_ticks: u32,
    first_ticks: u32,
}

impl ResendTimer {
    pub(crate) fn new(first_ticks: u32) -> ResendTimer {
        ResendTimer { silent_ticks: 0, interval_ticks: first_ticks, first_ticks }
    }

    /// An answer has arrived: start again.
    pub(crate) fn reset(&mut self) {
        *self = ResendTimer::new(self.first_ticks);
    }

    /// An answer has arrived, perhaps after a repetition. If answers take long here, repetitions are useless, so the
    /// interval shrinks slowly.
    pub(crate) fn on_answer(&mut self, after_repetition: bool) {
        self.silent_ticks = 0;
        if !after_repetition {
            self.interval_ticks = (self.interval_ticks - self.interval_ticks.div_ceil(8)).max(self.first_ticks);
        }
    }

    /// Whether a message was repeated since the last [`ResendTimer::reset`].
    pub(crate) fn has_run_out(&self) -> bool {
        self.interval_ticks > self.first_ticks
    }

    /// Another tick without an answer. Returns whether to repeat the message now. A slow line excuses `grace_ticks` of the wait.
    pub(crate) fn tick(&mut self, grace_ticks: u32) -> bool {
        self.silent_ticks += 1;
        let is_due = self.silent_ticks >= self.interval_ticks + grace_ticks;
        if is_due {
            self.silent_ticks = 0;
            self.interval_ticks = (self.interval_ticks * 2).min(self.first_ticks * 16);
        }
        is_due
    }

    /// Like [`ResendTimer::tick`], but the interval stays the same.
    pub(crate) fn tick_evenly(&mut self) -> bool {
        self.silent_ticks += 1;
        let is_due = self.silent_ticks >= self.first_ticks;
        if is_due {
            self.silent_ticks = 0;
        }
        is_due
    }
}
