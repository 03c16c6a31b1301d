//! The lowest and highest sum that a read can return, given which additions have or may have taken effect.

use crate::Outcome;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Addition {
    pub(crate) called_at: u64,
    pub(crate) answered_at: Option<u64>,
    pub(crate) outcome: Outcome,
    pub(crate) amount: i64,
}

/// The additions, by the time from which they may or must be part of the sum.
pub(crate) struct Bounds {
    /// By time of call: the sums of all positive and of all negative additions that may have taken effect.
    possible: Vec<(u64, i128, i128)>,
    /// By time of answer: the same for additions that have taken effect.
    done: Vec<(u64, i128, i128)>,
}

impl Bounds {
    /// Additions that had no effect are left out.
    pub(crate) fn new(additions: impl Iterator<Item = Addition>) -> Bounds {
        let (mut possible, mut done) = (Vec::new(), Vec::new());
        for addition in additions.filter(|addition| addition.outcome != Outcome::NotDone) {
            let amount = i128::from(addition.amount);
            possible.push((addition.called_at, amount.max(0), amount.min(0)));
            if let Some(at) = addition.outcome.done_by(addition.called_at, addition.answered_at) {
                done.push((at, amount.max(0), amount.min(0)));
            }
        }
        for sums in [&mut possible, &mut done] {
            sums.sort_unstable_by_key(|(at, ..)| *at);
            let (mut added, mut taken) = (0, 0);
            for (_, up, down) in sums {
                (added, taken) = (added + *up, taken + *down);
                (*up, *down) = (added, taken);
            }
        }
        Bounds { possible, done }
    }

    /// The lowest and highest sum that a read between these times can return.
    pub(crate) fn between(&self, called_at: u64, answered_at: u64) -> (i128, i128) {
        let until = |sums: &[(u64, i128, i128)], count: usize| {
            count.checked_sub(1).map_or((0, 0), |last| (sums[last].1, sums[last].2))
        };
        // The sum includes what was done before the read was called. It may include what was called before the read was
        // answered.
        let must = until(&self.done, self.done.partition_point(|(at, ..)| *at < called_at));
        let may = until(&self.possible, self.possible.partition_point(|(at, ..)| *at <= answered_at));
        (must.0 + may.1, may.0 + must.1)
    }

    /// The same for a read after all operations have ended.
    pub(crate) fn at_end(&self) -> (i128, i128) {
        self.between(u64::MAX, u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against bounds that are too narrow or too wide, by trying every combination.
    #[test]
    fn the_bounds_agree_with_trying_every_combination() {
        let mut random = crate::random::Random::new(3);
        for _ in 0..2_000 {
            let additions: Vec<Addition> = (0..random.between(0, 7))
                .map(|_| {
                    let called_at = random.below(20);
                    let outcome = [Outcome::Done, Outcome::NotDone, Outcome::Unknown][random.index(3)];
                    let answered_at = (outcome != Outcome::Unknown).then_some(called_at + random.below(10));
                    Addition { called_at, answered_at, outcome, amount: random.between(0, 10) as i64 - 5 }
                })
                .collect();
            let (called_at, answered_at) = (random.below(20), random.between(20, 30));
            let (mut low, mut high) = (i128::MAX, i128::MIN);
            for choice in 0..1u32 << additions.len() {
                let is_in = |i: usize| choice >> i & 1 == 1;
                let fits = additions.iter().enumerate().all(|(i, a)| match a.outcome {
                    Outcome::NotDone => !is_in(i),
                    _ if a.called_at > answered_at => !is_in(i),
                    Outcome::Done if a.answered_at.unwrap() < called_at => is_in(i),
                    _ => true,
                });
                if fits {
                    let sum = (0..additions.len()).filter(|i| is_in(*i)).map(|i| i128::from(additions[i].amount)).sum();
                    (low, high) = (low.min(sum), high.max(sum));
                }
            }
            assert_eq!(Bounds::new(additions.iter().copied()).between(called_at, answered_at), (low, high));
        }
    }
}
