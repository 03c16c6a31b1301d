//! Decides which points expire, and runs the upkeep: P44 (history is kept).
//!
//! An archive first states that points have expired, and only then loses their blocks. On a full target, both steps need a little
//! room. So the archive has a *reserve*: an object of filler bytes, which the archiver deletes while it needs the room.

use super::state::{Context, Session};
use crate::error::Error;
use crate::moment::time_text;
use crate::pack::{self, RESERVE};
use crate::progress::Activity;
use crate::retention::Retention;
use crate::upkeep::Upkeep;
use humantime::format_duration;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

const UPKEEP_EVERY: Duration = Duration::from_secs(60);
/// While a session is young, or the archive is shared, it inspects the archive this often.
const INSPECT_EVERY: Duration = Duration::from_secs(10);
const YOUNG_MAX: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_secs(10);

impl Session<'_> {
    pub(super) async fn keep_tidying(&self) -> Result<Infallible, Error> {
        if !self.context.does_upkeep {
            return std::future::pending().await;
        }
        if let Some(keep) = self.context.keep {
            self.choose_retention(keep);
        }
        let mut due = Instant::now() + self.period();
        loop {
            // P69 (names are not identity): a clone's session is young when it first meets the original's points.
            let is_watchful = self.began_at.elapsed() < YOUNG_MAX || self.state().is_shared;
            if is_watchful && Instant::now() + INSPECT_EVERY < due {
                sleep(INSPECT_EVERY).await;
                let outcome = self.inspect().await;
                self.note_outcome(Activity::Inspecting, outcome)?;
                continue;
            }
            sleep_until(due).await;
            let outcome = self.tidy().await;
            let has_succeeded = self.note_outcome(Activity::Upkeep, outcome)?;
            due = Instant::now() + if has_succeeded { self.period() } else { self.period().min(RETRY_PAUSE) };
        }
    }

    fn period(&self) -> Duration {
        let keep = self.state().retention.keep();
        let period = UPKEEP_EVERY.min(keep / 4);
        period.max(self.context.every)
    }

    fn choose_retention(&self, keep: Duration) {
        let chosen = Retention::new(keep, self.moment_at(Instant::now()).stamp);
        let before = self.state().retention;
        self.change(|state| state.retention = chosen);
        if chosen.keep_ms >= before.keep_ms {
            return;
        }
        self.change(|state| state.has_shortened_keep = true);
        let change =
            format!("--keep {} is shorter than the {} so far", format_duration(keep), format_duration(before.keep()));
        match chosen.expired(&self.context.reader.moments()) {
            [] => tracing::warn!("{change}; no point is that old yet"),
            expired @ [first, ..] => tracing::warn!(
                "{change}: the {} points from {} to {} will be deleted in {} s, unless you restart with a longer --keep",
                expired.len(),
                time_text(first.time_ms),
                time_text(expired[expired.len() - 1].time_ms),
                self.period().as_secs(),
            ),
        }
    }

    async fn tidy(&self) -> Result<(), Error> {
        let reader = self.context.reader;
        reader.retry_unreadable().await;
        self.inspect().await?;
        self.note_outcome(Activity::Inspecting, Ok(()))?;

        let mut retention = self.state().retention;
        // When the session began, a late listing may have hidden the `--keep` of the previous archiver.
        if self.context.keep.is_none()
            && let Some(stored) = reader.catalog().retention()
        {
            retention = retention.max(stored);
        }
        let horizon = retention.horizon(&reader.moments()).max(reader.catalog().horizon());
        self.change(|state| {
            state.retention = retention;
            // A clone with a shorter `--keep` must not end the original's points.
            if !state.is_shared {
                state.horizon = state.horizon.max(horizon);
            }
        });

        reader.target().delete_unfinished();
        if self.context.progress.borrow().is_failing(Activity::Writing) {
            return self.make_room().await;
        }
        Upkeep::plan(reader, self.context.store).await?.tidy(retention.keep_ms).await?;
        self.ensure_reserve().await;
        Ok(())
    }

    pub(super) async fn ensure_reserve(&self) {
        if self.context.does_upkeep && !self.context.reader.catalog().has_reserve {
            self.write_reserve().await;
        }
    }

    /// Ages count up to the last point, and a full target gets no new one. So the points that are within a shortened `--keep` would
    /// never expire. They do as time passes, if that makes room.
    async fn age_without_new_points(&self) -> Result<(), Error> {
        let Context { reader, store, .. } = self.context;
        if !self.state().has_shortened_keep || self.state().is_shared {
            return Ok(());
        }
        let horizon = self.state().retention.horizon_at(&reader.moments(), self.moment_at(Instant::now()));
        if horizon > self.state().horizon && Upkeep::plan_for(reader, store, horizon).await?.can_make_room() {
            self.change(|state| state.horizon = horizon);
        }
        Ok(())
    }

    /// Runs instead of the normal upkeep while writes fail, because the target may be full.
    async fn make_room(&self) -> Result<(), Error> {
        let Context { reader, store, .. } = self.context;
        if self.state().horizon <= reader.catalog().horizon() {
            self.age_without_new_points().await?;
        }
        let has_new_horizon = self.state().horizon > reader.catalog().horizon();
        if !has_new_horizon && !Upkeep::plan(reader, store).await?.can_make_room() {
            return Ok(());
        }
        let _alone = self.writing.lock().await;
        reader.target().delete(RESERVE).await?;
        let expire = async {
            if has_new_horizon {
                self.write_horizon().await?;
            }
            Upkeep::plan(reader, store).await?.make_room().await
        };
        let outcome = expire.await;
        self.write_reserve().await;
        outcome
    }

    /// Writes an empty pack, whose label states the new horizon.
    async fn write_horizon(&self) -> Result<(), Error> {
        let Context { reader, store, .. } = self.context;
        let now = self.moment_at(Instant::now());
        let name = pack::new_name(now.time_ms, store.random());
        let label = self.label(now.stamp);
        let pack = reader.target().encode(&label, Vec::new());
        if let Err(error) = reader.write(&name, &pack).await {
            // Other programs have taken the room of the reserve. The archiver deletes packs before it states the horizon only if the
            // operator has asked for room, with a shorter `--keep`.
            let keep_ms = self.state().retention.keep_ms;
            let is_keep_shortened = reader.catalog().retention().is_none_or(|stored| keep_ms < stored.keep_ms);
            if !is_keep_shortened {
                return Err(error);
            }
            Upkeep::plan_for(reader, store, label.horizon).await?.delete_waste().await?;
            reader.write(&name, &pack).await?;
        }
        reader.refresh().await
    }

    async fn write_reserve(&self) {
        let target = self.context.reader.target();
        // Random bytes, so that no file system compresses them. If there are none to be had, zeros will do.
        let mut bytes = vec![0; target.block_bytes()];
        let _ = getrandom::fill(&mut bytes);
        if let Err(error) = target.write(RESERVE, &bytes.into()).await {
            tracing::debug!(%error, "the archive has no reserve");
        }
    }
}
