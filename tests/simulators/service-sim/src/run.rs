//! One seed, on one thread with a paused clock.

use crate::world::{Moment, Violation};
use crate::{backup, fronts, logs};
use check::random::Random;
use std::collections::BTreeMap;
use std::time::Duration;

/// In simulated time. The longest outages take a few hours.
const STORY_MAX: Duration = Duration::from_secs(12 * 3600);

/// What is simulated.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Subject {
    Backup,
    /// Only the short stories with which each seed of the backup ends.
    #[value(name = "backupshort")]
    BackupShort,
    Fronts,
}

impl Subject {
    pub fn moments(self) -> &'static [Moment] {
        match self {
            Subject::Backup => Moment::OF_BACKUP,
            Subject::BackupShort => &[Moment::RivalRefused, Moment::PausedRestoreStopped, Moment::SmallTargetFreed],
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
        let story = async {
            match subject {
                Subject::Backup => Box::pin(backup::run(random)).await,
                Subject::BackupShort => Box::pin(backup::run_short(random)).await,
                Subject::Fronts => Box::pin(fronts::run(random)).await,
            }
        };
        let (moments, violations) = match tokio::time::timeout(STORY_MAX, story).await {
            Ok(world) => world.outcome(),
            Err(_) => {
                let what = format!("it still waits for something after {STORY_MAX:?}");
                (BTreeMap::new(), vec![Violation { promise: "the story ends", what }])
            }
        };
        Report { violations, moments, trace: logs::end(), simulated: began.elapsed() }
    })
}
