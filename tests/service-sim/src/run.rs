//! One seed, on one thread with a paused clock.

use crate::world::{Moment, Violation};
use crate::{backup, fronts, logs};
use check::random::Random;
use std::collections::BTreeMap;
use std::time::Duration;

/// What is simulated.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Subject {
    Backup,
    Fronts,
}

impl Subject {
    pub fn moments(self) -> &'static [Moment] {
        match self {
            Subject::Backup => Moment::OF_BACKUP,
            Subject::Fronts => Moment::OF_FRONTS,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Report {
    /// The first one of each promise.
    pub violations: Vec<Violation>,
    pub moments: BTreeMap<Moment, u64>,
    pub trace: String,
    pub simulated: Duration,
}

/// The same seed gives the same report.
pub fn run(subject: Subject, seed: u64) -> Report {
    logs::begin();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    tokio::task::LocalSet::new().block_on(&runtime.expect("a runtime needs no resources"), async {
        let (began, random) = (tokio::time::Instant::now(), Random::new(seed));
        let world = match subject {
            Subject::Backup => Box::pin(backup::run(random)).await,
            Subject::Fronts => Box::pin(fronts::run(random)).await,
        };
        let (moments, violations) = world.outcome();
        Report { violations, moments, trace: logs::end(), simulated: began.elapsed() }
    })
}
