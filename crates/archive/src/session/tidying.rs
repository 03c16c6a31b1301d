//! Decides which points expire, and runs the upkeep: P44 (history is kept).
//!
//! An archive first states that points have expired, and only then loses their blocks. On a full target, both steps need a little
//! room. So the archive has a *reserve*: an object without meaning, which is deleted for that time.

use super::state::Session;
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
            let has_succeeded = self.note(Activity::Upkeep, self.tidy().await)?;
            pause = if has_succeeded { self.period() } else { self.period().min(RETRY_PAUSE) };
        }
    }

    fn period(&self) -> Duration {
        UPKEEP_EVERY.min(self.state().retention.keep() / 4).max(self.context.every)
    }

    fn choose_retention(&self, keep: Duration) {
        let chosen = Retention::new(keep, self.moment_at(Instant::now()).stamp);
        let before = self.change(|state| std::mem::replace(&mut state.retention, chosen));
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
        self.check_foundation(written.map(|moment| moment.time_ms)).await?;
        self.context.progress.send_modify(|progress| progress.findings = reader.findings().text());

        let retention = match self.context.keep {
            Some(_) => self.state().retention,
            // A late listing may have hidden the choice of the follower before this one.
            None => self.state().retention.max(reader.catalog().retention().unwrap_or(self.state().retention)),
        };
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

    /// The next points would rest on the last one that was written. Its blocks may have been deleted or damaged.
    async fn check_foundation(&self, written_ms: Option<u64>) -> Result<(), Error> {
        let reader = self.context.reader;
        let is_whole = match written_ms {
            None => reader.cluster().is_some(),
            Some(time_ms) => match reader.point(time_ms).await {
                Err(Error::Incomplete(_)) => false,
                point => reader.history().can_restore(&point?),
            },
        };
        if !is_whole {
            return Err(Error::Interrupted(
                "the archive lacks objects, so the keys in them are copied again".to_owned(),
            ));
        }
        let now = self.moment_at(Instant::now());
        if reader.moments().last().is_some_and(|last| last.stamp > now.stamp + self.context.every.as_millis() as u64) {
            return Err(Error::Interrupted("another follower has written later points".to_owned()));
        }
        Ok(())
    }

    /// The target takes no new pack, perhaps because it is full.
    async fn make_room(&self) -> Result<(), Error> {
        let (reader, store) = (self.context.reader, self.context.store);
        let has_new_horizon = self.state().horizon > reader.catalog().horizon();
        if !has_new_horizon && !Upkeep::plan(reader, store).await?.can_make_room() {
            return Ok(());
        }
        let _alone = self.writing.lock().await;
        reader.target().delete(RESERVE).await?;
        let expire = async {
            if has_new_horizon {
                self.state_horizon().await?;
            }
            Upkeep::plan(reader, store).await?.make_room().await
        };
        let outcome = expire.await;
        self.write_reserve().await;
        outcome
    }

    async fn state_horizon(&self) -> Result<(), Error> {
        let (reader, store) = (self.context.reader, self.context.store);
        let now = self.moment_at(Instant::now());
        let name = pack::new_name(now.time_ms, store.random());
        let label = self.label(now.stamp);
        let pack = reader.target().encode(&label, Vec::new());
        if let Err(error) = reader.write(&name, &pack).await {
            // Others have taken the room of the reserve. If the operator has asked for room, the deletes come first.
            if reader.catalog().retention().is_some_and(|stored| stored.keep_ms <= self.state().retention.keep_ms) {
                return Err(error);
            }
            Upkeep::plan_for(reader, store, label.horizon).await?.delete_waste().await?;
            reader.write(&name, &pack).await?;
        }
        reader.refresh().await
    }

    async fn write_reserve(&self) {
        let target = self.context.reader.target();
        // Random, so that no file system compresses it.
        let mut bytes = vec![0; target.block_bytes()];
        let _zeros_will_do = getrandom::fill(&mut bytes);
        if let Err(error) = target.write(RESERVE, &bytes.into()).await {
            tracing::debug!(%error, "the archive has no reserve");
        }
    }
}
