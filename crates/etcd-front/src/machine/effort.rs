//! Bounds what one request may cost.

use super::state::State;
use crate::refusal::Refusal;

/// A request is *quick* if it looks at no more keys than this. That takes a few milliseconds.
pub(super) const QUICK_STEPS: u64 = 1 << 16;
/// Deleting a key takes as long as looking at this many.
const STEPS_PER_DELETION: u64 = 32;
const BYTES_PER_VISIT: usize = 16;

#[derive(Clone, Copy, Debug)]
pub(super) struct Effort {
    /// Time and memory, in bytes. A transaction could otherwise read all keys thousands of times.
    bytes_left: u64,
    pub(super) steps: u64,
    steps_max: u64,
}

impl Effort {
    /// Enough to return all keys twice.
    pub(super) fn allowed_in(state: &State, steps_max: u64) -> Effort {
        Effort { bytes_left: 2 * state.bytes() + (64 << 20), steps: 0, steps_max }
    }

    pub(super) fn spend(&mut self, bytes: usize) -> Result<(), Refusal> {
        self.bytes_left = self.bytes_left.checked_sub(bytes as u64).ok_or(Refusal::TooMuchWork)?;
        Ok(())
    }

    pub(super) fn visit(&mut self) -> Result<(), Refusal> {
        // The step counts even if the bytes are used up.
        let spent = self.spend(BYTES_PER_VISIT);
        let stepped = self.take_steps(1);
        spent.and(stepped)
    }

    pub(super) fn delete(&mut self, keys: u64) -> Result<(), Refusal> {
        self.take_steps(keys * STEPS_PER_DELETION)
    }

    fn take_steps(&mut self, steps: u64) -> Result<(), Refusal> {
        self.steps += steps;
        if self.is_out_of_steps() { Err(Refusal::TooMuchWork) } else { Ok(()) }
    }

    pub(super) fn is_out_of_steps(&self) -> bool {
        self.steps > self.steps_max
    }
}
