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
use tokio::time::{Instant, sleep};

const UPKEEP_EVERY: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_secs(10);

impl Session<'_> {
    pub(super) async fn keep_tidying(&self) -> Result<Infallible, Error> {
        if !self.context.does_upkeep {
            return std::future::pending().await;
        }
        if let Some(keep) = self.context.keep {
            self.choose_retention(keep);
        }
        let mut pause = self.period();
        loop {
            sleep(pause).await;
            let outcome = self.tidy().await;
            let has_succeeded = self.note_outcome(Activity::Upkeep, outcome)?;
            pause = if has_succeeded { self.period() } else { self.period().min(RETRY_PAUSE) };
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
        let written = self.state().written_point;
        reader.refresh().await?;
        self.check_written_point(written.map(|moment| moment.time_ms)).await?;
        self.context.progress.send_modify(|progress| progress.findings = reader.findings().text());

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
            state.horizon = state.horizon.max(horizon);
        });

        reader.target().delete_unfinished();
        if self.context.progress.borrow().is_failing(Activity::Writing) {
            return self.make_room().await;
        }
        Upkeep::plan(reader, self.context.store).await?.tidy(retention.keep_ms).await?;
        if !reader.catalog().has_reserve {
            self.write_reserve().await;
        }
        Ok(())
    }

    /// The next points build on the last point that this session has written. So the session ends if that point has lost a block, or
    /// if another archiver has gone beyond it.
    async fn check_written_point(&self, written_ms: Option<u64>) -> Result<(), Error> {
        let reader = self.context.reader;
        let is_whole = match written_ms {
            None => reader.cluster().is_some(),
            Some(time_ms) => match reader.point(time_ms).await {
                Ok(point) => reader.history().can_restore(&point),
                Err(Error::Incomplete(_)) => false,
                Err(error) => return Err(error),
            },
        };
        if !is_whole {
            return Err(Error::Interrupted(
                "the archive lacks objects, so the keys in them are copied again".to_owned(),
            ));
        }
        let now = self.moment_at(Instant::now());
        let stamp_max = now.stamp + self.context.every.as_millis() as u64;
        if reader.moments().last().is_some_and(|last| last.stamp > stamp_max) {
            return Err(Error::Interrupted("another archiver has written later points".to_owned()));
        }
        Ok(())
    }

    /// Runs instead of the normal upkeep while writes fail, because the target may be full.
    async fn make_room(&self) -> Result<(), Error> {
        let Context { reader, store, .. } = self.context;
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
