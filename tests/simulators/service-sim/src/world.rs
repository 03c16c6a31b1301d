//! What all parts of a run share: the time, random numbers, the trace, and the verdict.

use crate::logs;
use check::random::Random;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The true time at which each run begins, in milliseconds since 1970.
const BEGIN_MS: u64 = 1_800_000_000_000;

/// Something that a long run must meet. Otherwise it has shown less than it seems to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Moment {
    PointJudged,
    PointExpired,
    MisdatedPoint,
    PointAfterLostWrites,
    PacksMerged,
    ReadOfMergedPack,
    TwoWriters,
    PrefixRestored,
    NamespaceRestored,
    ClusterRestored,
    RestoreContinued,
    TimeChosenAmongMisdated,
    TroubleNamed,
    FullTargetFreed,
    LastPointWritten,
    LastPointMissed,
    BegunAnew,
    OtherClusterRefused,
    DamageHealed,
    UnreadableOutlived,
    SilenceOutlived,
    CloneNoticed,
    CloneNotRestored,
    MovedClusterContinued,
    NamesakesToldApart,
    NewestChosenOutOfOrder,
    RivalRefused,
    PausedRestoreStopped,
    SmallTargetFreed,
    ReadJudged,
    EventJudged,
    WriteAfterLostWrites,
    WatchAfterLostWrites,
    LeaseLasted,
    LeaseLastedThroughOutage,
    LeaseEnded,
    LeaseEndedAfterRestart,
    LeaseEndedAfterCheckpoint,
    RevokedRefused,
    RevokedRefusedAfterLostWrites,
    ForgeryRefused,
    OldTokenRefused,
    OwnRewind,
    ForeignRewindRefused,
    ForeignRewindAllowed,
    MemoryFull,
    MemoryWarned,
    NotReady,
    FloodForgotten,
    LockHeld,
    LockHeldBesideEarlierCall,
    FailedCallWithdrew,
    ForbiddenCallWithdrew,
    RenewedBesideForbiddenLease,
    CommitsOverlapped,
}

impl Moment {
    pub(crate) const OF_BACKUP: &[Moment] = {
        use Moment::*;
        &[
            PointJudged,
            PointExpired,
            MisdatedPoint,
            PointAfterLostWrites,
            PacksMerged,
            ReadOfMergedPack,
            TwoWriters,
            PrefixRestored,
            NamespaceRestored,
            ClusterRestored,
            RestoreContinued,
            TimeChosenAmongMisdated,
            TroubleNamed,
            FullTargetFreed,
            LastPointWritten,
            LastPointMissed,
            BegunAnew,
            OtherClusterRefused,
            DamageHealed,
            UnreadableOutlived,
            SilenceOutlived,
            CloneNoticed,
            CloneNotRestored,
            MovedClusterContinued,
            NamesakesToldApart,
            NewestChosenOutOfOrder,
            RivalRefused,
            PausedRestoreStopped,
            SmallTargetFreed,
        ]
    };
    pub(crate) const OF_FRONTS: &[Moment] = {
        use Moment::*;
        &[
            ReadJudged,
            EventJudged,
            WriteAfterLostWrites,
            WatchAfterLostWrites,
            LeaseLasted,
            LeaseLastedThroughOutage,
            LeaseEnded,
            LeaseEndedAfterRestart,
            LeaseEndedAfterCheckpoint,
            RevokedRefused,
            RevokedRefusedAfterLostWrites,
            ForgeryRefused,
            OldTokenRefused,
            OwnRewind,
            ForeignRewindRefused,
            ForeignRewindAllowed,
            MemoryFull,
            MemoryWarned,
            NotReady,
            FloodForgotten,
            LockHeld,
            LockHeldBesideEarlierCall,
            FailedCallWithdrew,
            ForbiddenCallWithdrew,
            RenewedBesideForbiddenLease,
            CommitsOverlapped,
        ]
    };
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Violation {
    /// The rule of docs/internals/protocol.md, and the part of it.
    pub promise: &'static str,
    pub what: String,
}

/// State that the parts of a run share. They all run on one thread, but the traits of the product demand `Send`.
#[derive(Debug, Default)]
pub(crate) struct Shared<T>(Arc<Mutex<T>>);

impl<T> Shared<T> {
    pub(crate) fn new(value: T) -> Shared<T> {
        Shared(Arc::new(Mutex::new(value)))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock()
    }
}

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Shared<T> {
        Shared(self.0.clone())
    }
}

#[derive(Clone, Debug)]
pub(crate) struct World {
    began: Instant,
    random: Shared<Random>,
    moments: Shared<BTreeMap<Moment, u64>>,
    violations: Shared<Vec<Violation>>,
}

impl World {
    pub(crate) fn new(random: Random) -> World {
        World {
            began: Instant::now(),
            random: Shared::new(random),
            moments: Shared::default(),
            violations: Shared::default(),
        }
    }

    /// The true time, in milliseconds since 1970.
    pub(crate) fn now_ms(&self) -> u64 {
        BEGIN_MS + self.began.elapsed().as_millis() as u64
    }

    pub(crate) fn number(&self) -> u64 {
        self.random.lock().number()
    }

    pub(crate) fn between(&self, low: u64, high: u64) -> u64 {
        self.random.lock().between(low, high)
    }

    pub(crate) fn chance(&self, permille: u64) -> bool {
        self.random.lock().chance(permille)
    }

    pub(crate) fn pick<T>(&self, choices: impl IntoIterator<Item = T>) -> Option<T> {
        let choices = Vec::from_iter(choices);
        let index = self.random.lock().below(choices.len() as u64);
        choices.into_iter().nth(index as usize)
    }

    /// Short times are as likely as long ones: each doubling has the same chance.
    pub(crate) fn time_up_to(&self, most: Duration) -> Duration {
        let end_ms = (most.as_millis() as u64 >> self.between(0, 7)).max(2);
        Duration::from_millis(self.between(end_ms / 2, end_ms))
    }

    pub(crate) async fn wait_up_to(&self, most: Duration) {
        sleep(Duration::from_millis(self.between(1, most.as_millis() as u64))).await;
    }

    pub(crate) fn trace(&self, text: impl fmt::Display) {
        logs::append(&format!("{:9.3} {text}\n", self.began.elapsed().as_secs_f64()));
    }

    pub(crate) fn count(&self, moment: Moment) {
        *self.moments.lock().entry(moment).or_default() += 1;
    }

    /// Only the first violation of each promise is kept.
    pub(crate) fn violate(&self, promise: &'static str, what: impl fmt::Display) {
        let mut violations = self.violations.lock();
        if violations.iter().all(|known| known.promise != promise) {
            self.trace(format_args!("VIOLATED {promise}: {what}"));
            violations.push(Violation { promise, what: what.to_string() });
        }
    }

    pub(crate) fn outcome(&self) -> (BTreeMap<Moment, u64>, Vec<Violation>) {
        (self.moments.lock().clone(), self.violations.lock().clone())
    }
}

/// A time as the trace shows it: seconds since the run began.
pub(crate) fn seconds(time_ms: u64) -> f64 {
    (time_ms as f64 - BEGIN_MS as f64) / 1000.0
}
