//! The order, times and durations of the faults, all determined by the seed.

use crate::nemesis::FaultKind;
use crate::random::Random;
use std::time::Duration;

/// How long a fault lasts.
const HOLD: (Duration, Duration) = (Duration::from_millis(1_500), Duration::from_millis(5_000));
/// Time without a fault between two faults. It is long enough to measure whole seconds of undisturbed load.
const QUIET: (Duration, Duration) = (Duration::from_millis(2_000), Duration::from_millis(3_000));

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PlannedFault {
    pub(crate) kind: FaultKind,
    /// How long to wait before the fault.
    pub(crate) quiet: Duration,
    pub(crate) hold: Duration,
    /// Determines the target and other details.
    pub(crate) seed: u64,
}

impl PlannedFault {
    /// The same fault, with a tenth of the time before and during it.
    pub(crate) fn rapid(self) -> PlannedFault {
        PlannedFault { quiet: self.quiet / 10, hold: self.hold / 10, ..self }
    }
}

/// An endless sequence of faults. Each round contains every fault once, in random order.
pub(crate) struct FaultSchedule {
    kinds: Vec<FaultKind>,
    left: Vec<FaultKind>,
    random: Random,
}

impl FaultSchedule {
    pub(crate) fn new(kinds: Vec<FaultKind>, random: Random) -> FaultSchedule {
        FaultSchedule { kinds, left: Vec::new(), random }
    }
}

impl Iterator for FaultSchedule {
    type Item = PlannedFault;

    fn next(&mut self) -> Option<PlannedFault> {
        if self.left.is_empty() {
            self.left = self.kinds.clone();
            self.random.shuffle(&mut self.left);
        }
        let kind = self.left.pop()?;
        Some(PlannedFault {
            kind,
            quiet: self.random.between(QUIET.0, QUIET.1),
            hold: self.random.between(HOLD.0, HOLD.1),
            seed: self.random.next(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nemesis::KINDS;

    /// Guards against faults that are never injected, and against seeds that do not determine the schedule.
    #[test]
    fn every_round_contains_every_fault_once() {
        let kinds: Vec<FaultKind> = KINDS.iter().map(|(kind, ..)| *kind).collect();
        let plan = |seed| -> Vec<PlannedFault> {
            FaultSchedule::new(kinds.clone(), Random::new(seed)).take(2 * kinds.len()).collect()
        };
        assert_eq!(plan(4), plan(4));
        assert_ne!(plan(4), plan(5));
        for round in plan(4).chunks(kinds.len()) {
            let mut came: Vec<FaultKind> = round.iter().map(|planned| planned.kind).collect();
            came.sort_unstable();
            let mut all = kinds.clone();
            all.sort_unstable();
            assert_eq!(came, all);
        }
        assert_eq!(FaultSchedule::new(Vec::new(), Random::new(1)).next(), None);
    }
}
