//! The scrub's task: begins passes, limits their rate, and drives the repair of the damage that they find.

use super::Scrub;
use super::pass::{self, Step};
use super::record::Pass;
use super::repair::{Repairer, look_for_room};
use crate::basics::config::Config;
use crate::store::disk::blocking;
use crate::store::disk_space::volumes::Volume;
use daemon::health::{Health, Source};
use metrics::{counter, gauge};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use types::health::Severity;
use types::{NodeId, View};
use wal::SegmentCheck;

/// How often to check whether a pass is due. The wait before the first check leaves the node time to catch up after its start.
const CHECK_EVERY: Duration = Duration::from_secs(10);
const REPAIR_EVERY: Duration = Duration::from_millis(100);
const CHECK_SPACE_EVERY: Duration = Duration::from_secs(1);
const RETRY_AFTER: Duration = Duration::from_secs(60);
/// Time for the node to notice that its whole directory is gone, which looks like damage at first.
const LOSS_NOTICED_AFTER: Duration = Duration::from_secs(1);
/// How often the progress of a pass is saved. A crash loses the work since then.
const SAVE_EVERY: Duration = Duration::from_secs(5);

pub(crate) struct ScrubWorker {
    scrub: Arc<Scrub>,
    every: Duration,
    bytes_per_second: u64,
    repairer: Repairer,
    /// P37 (sick servers): no repair runs while the data directory is lost. A repair restarts the node, which would then lose
    /// the files that it still has open.
    health: Health,
    /// The segment that is being read, with the number of its pass.
    segment: Option<(u64, SegmentCheck)>,
    saved_at: Instant,
}

impl ScrubWorker {
    /// `trim` makes the log trimmer release all that it can.
    pub(crate) fn new(
        config: &Config,
        scrub: Arc<Scrub>,
        (node, view): (NodeId, watch::Receiver<Arc<View>>),
        trim: Arc<Notify>,
        health: Health,
    ) -> ScrubWorker {
        ScrubWorker {
            scrub,
            every: config.verify_every,
            bytes_per_second: config.verify_bytes_per_second,
            repairer: Repairer::new(node, view, trim, config.restart.clone()),
            health,
            segment: None,
            saved_at: Instant::now(),
        }
    }

    /// Works until the node ends.
    pub(crate) async fn run(mut self) {
        let check_every = if self.every.is_zero() { CHECK_EVERY } else { CHECK_EVERY.min(self.every) };
        loop {
            let running = {
                let record = self.scrub.record();
                record.running.clone().map(|pass| (record.begun_pass, pass))
            };
            let pause = match running {
                Some((number, pass)) => self.step(number, pass).await,
                None if self.health.has(Source::Directory) => check_every,
                None => self.repair().await.unwrap_or(check_every),
            };
            self.show();
            let _timed_out = tokio::time::timeout(pause, self.scrub.requested.notified()).await;
            let mut record = self.scrub.record();
            // Passes that follow each other closely would leave no time for a repair.
            let is_repairing = record.finding.as_ref().is_some_and(|it| it.in_store || it.in_segment.is_some());
            let every = if is_repairing && !self.every.is_zero() { self.every.max(RETRY_AFTER) } else { self.every };
            if record.is_due(self.scrub.environment.wall_clock_ms(), every) {
                record.begin_pass(None);
            }
        }
    }

    /// Runs one step of the pass. Returns the pause that keeps the pass at its rate.
    async fn step(&mut self, number: u64, pass: Pass) -> Duration {
        let began = Instant::now();
        let segment = self.segment.take().filter(|(of, _)| *of == number).map(|(_, segment)| segment);
        let scrub = self.scrub.clone();
        let step = blocking(move || Ok(pass::step(&scrub, pass.position, segment))).await;
        let mut step = step.unwrap_or_else(|error| Err(error.to_string()));
        if step.as_ref().is_ok_and(|step| step.damage.is_some()) {
            tokio::time::sleep(LOSS_NOTICED_AFTER).await;
            if self.health.has(Source::Directory) {
                step = Err("the data directory was deleted, moved or unmounted".to_owned());
            }
        }
        let mut step = match step {
            Ok(step) => step,
            Err(problem) => {
                tracing::warn!(problem, "cannot verify the data; trying again in a minute");
                let mut record = self.scrub.record();
                let is_current = record.begun_pass == number;
                if let Some(pass) = record.running.as_mut().filter(|_| is_current) {
                    pass.problem = Some(problem);
                }
                return RETRY_AFTER;
            }
        };
        counter!("storaged_verified_bytes_total").increment(step.read_bytes);
        let rate = pass.bytes_per_second.unwrap_or(self.bytes_per_second);
        let share = Duration::from_secs_f64(step.read_bytes as f64 / rate as f64);
        self.segment = step.segment.take().map(|segment| (number, segment));
        if self.note(number, step) || self.saved_at.elapsed() >= SAVE_EVERY {
            self.save().await;
        }
        share.saturating_sub(began.elapsed())
    }

    /// Records the result of a step. Returns whether it must be saved at once: damage was found, or the pass has ended.
    fn note(&self, number: u64, step: Step) -> bool {
        let now_ms = self.scrub.environment.wall_clock_ms();
        let mut record = self.scrub.record();
        let is_important = step.damage.is_some() || step.next.is_none();
        if let Some(damage) = step.damage {
            tracing::error!(what = damage.what, "the verification has found damaged data; the node will repair it");
            record.note_damage(damage, now_ms);
        }
        // A request may have begun another pass meanwhile.
        if record.begun_pass == number {
            record.read_bytes += step.read_bytes;
            match (step.next, &mut record.running) {
                (Some(next), Some(pass)) => (pass.position, pass.problem) = (next, None),
                _ => record.finish_pass(now_ms),
            }
        }
        is_important
    }

    /// Advances the repair. Returns the pause before the next call, if the repair is unfinished.
    async fn repair(&mut self) -> Option<Duration> {
        let was_damaged = self.scrub.record().is_damaged();
        if was_damaged {
            let scrub = self.scrub.clone();
            // The damaged store stays on the disk, so the reserve must remain free besides the store and its copy. The task
            // fails only if the node is ending.
            let _ending =
                tokio::task::spawn_blocking(move || look_for_room(&scrub, Volume::bytes_beyond_reserve)).await;
        }
        let is_unfinished = self.repairer.advance(&self.scrub);
        if was_damaged && !self.scrub.record().is_damaged() {
            self.save().await;
        }
        is_unfinished.then_some(if self.scrub.record().lack_of_room.is_some() {
            CHECK_SPACE_EVERY
        } else {
            REPAIR_EVERY
        })
    }

    async fn save(&mut self) {
        let scrub = self.scrub.clone();
        // The task fails only if the node is ending.
        let _ending = tokio::task::spawn_blocking(move || scrub.save()).await;
        self.saved_at = Instant::now();
    }

    fn show(&self) {
        let record = self.scrub.record();
        self.health.set(Source::Repair, record.obstacle().map(|what| Severity::Warning.because(what)));
        let found_at_ms = record.finding.as_ref().map_or(0, |finding| finding.at_ms);
        gauge!("storaged_verified_timestamp_seconds").set((record.verified_at_ms / 1000) as f64);
        gauge!("storaged_damage_found_timestamp_seconds").set((found_at_ms / 1000) as f64);
        gauge!("storaged_damaged").set(f64::from(u8::from(record.is_damaged())));
    }
}
