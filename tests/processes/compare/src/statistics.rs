//! What can be said about a figure after several rounds.
//!
//! A machine's speed drifts by more than most changes make. Both versions of one round run directly after each other, so
//! their ratio hardly drifts. Nothing is assumed about how the ratios are distributed: whatever the distribution, each
//! ratio is as likely to be above the true median as below it.

/// A verdict may be wrong in so many cases.
const ERROR_MAX: f64 = 0.02;
/// Smaller differences are not worth mentioning.
const DIFFERENCE_MIN: f64 = 0.02;

/// One figure of both versions.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) struct Comparison {
    /// Medians of all rounds.
    pub(crate) old: f64,
    pub(crate) new: f64,
    /// The median of new/old.
    pub(crate) ratio: f64,
    /// Where the true ratio lies, most likely.
    pub(crate) lowest: f64,
    pub(crate) highest: f64,
    /// Whether there were enough rounds for a verdict.
    enough_rounds: bool,
}

impl Comparison {
    /// Takes the values of each round. There must be at least one round.
    pub(crate) fn new(old: &[f64], new: &[f64]) -> Comparison {
        // The smallest value that is printed, so that two zeros are equal.
        let ratio = |(old, new): (&f64, &f64)| new.max(1e-6) / old.max(1e-6);
        let ratios = sorted(old.iter().zip(new).map(ratio).collect());
        let outliers = outliers(ratios.len());
        let dropped = outliers.unwrap_or(0);
        Comparison {
            old: median(&sorted(old.to_vec())),
            new: median(&sorted(new.to_vec())),
            ratio: median(&ratios),
            lowest: ratios[dropped],
            highest: ratios[ratios.len() - 1 - dropped],
            enough_rounds: outliers.is_some(),
        }
    }

    /// Whether the difference is more than noise.
    pub(crate) fn is_different(&self) -> bool {
        let one_side = self.lowest > 1.0 || self.highest < 1.0;
        self.enough_rounds && one_side && (self.ratio - 1.0).abs() >= DIFFERENCE_MIN
    }
}

fn sorted(mut values: Vec<f64>) -> Vec<f64> {
    values.sort_by(f64::total_cmp);
    values
}

fn median(sorted: &[f64]) -> f64 {
    let middle = sorted.len() / 2;
    if sorted.len() % 2 == 1 { sorted[middle] } else { (sorted[middle - 1] + sorted[middle]) / 2.0 }
}

/// How many of the highest and of the lowest ratios can be left out, so that the rest still spans the true median: as in a
/// sign test. `None` if there are too few rounds even with all of them.
fn outliers(rounds: usize) -> Option<usize> {
    let rounds = i32::try_from(rounds).unwrap_or(i32::MAX);
    // The chance that so many of the ratios are above the median.
    let mut chance = 0.5f64.powi(rounds);
    let mut total = 0.0;
    let mut possible = None;
    for above in 0..rounds / 2 {
        total += chance;
        // They may as well all be below it.
        if 2.0 * total > ERROR_MAX {
            break;
        }
        possible = usize::try_from(above).ok();
        chance *= f64::from(rounds - above) / f64::from(above + 1);
    }
    possible
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn medians() {
        assert_eq!(median(&[3.0]), 3.0);
        assert_eq!(median(&[1.0, 2.0, 9.0]), 2.0);
        assert_eq!(median(&sorted(vec![9.0, 1.0, 2.0, 4.0])), 3.0);
    }

    /// Guards against a verdict from too few rounds. The numbers are those of the binomial distribution.
    #[test]
    fn a_verdict_needs_seven_rounds_and_more_allow_outliers() {
        assert_eq!(
            (1..=12).map(outliers).collect::<Vec<_>>()[5..],
            [None, Some(0), Some(0), Some(0), Some(0), Some(1), Some(1)]
        );
        assert_eq!(outliers(1000), Some(462));
    }

    /// Guards against taking the machine's drift for a difference: it halves all speeds here, and hides 5 %.
    #[test]
    fn a_drift_that_affects_both_versions_is_no_difference() {
        let old: Vec<f64> = (0..7).map(|round| 100.0 / f64::from(1 + round)).collect();
        let new: Vec<f64> = old.iter().map(|value| value * 1.05).collect();
        let faster = Comparison::new(&old, &new);
        assert!(faster.is_different() && (faster.ratio - 1.05).abs() < 1e-9, "{faster:?}");
        assert!(!Comparison::new(&old, &old).is_different());
        assert!(!Comparison::new(&old[..6], &new[..6]).is_different(), "too few rounds");
    }

    #[test]
    fn a_difference_within_the_noise_or_too_small_is_none() {
        let old = [100.0; 7];
        let noisy = Comparison::new(&old, &[120.0, 130.0, 125.0, 99.0, 140.0, 110.0, 115.0]);
        assert!(!noisy.is_different());
        assert_eq!((noisy.old, noisy.new, noisy.lowest, noisy.highest), (100.0, 120.0, 0.99, 1.4));
        assert!(!Comparison::new(&old, &[101.0; 7]).is_different(), "1 % is too small");
        assert!(Comparison::new(&old, &[90.0; 7]).is_different());
    }

    #[test]
    fn zeros_are_equal() {
        assert_eq!(Comparison::new(&[0.0], &[0.0]).ratio, 1.0);
    }
}
