//! Takes an instant every few seconds, and makes a point of it once the recording has its changes.

use super::state::{NewPoint, RETRY_PAUSE, Session, State, read_positions};
use crate::block::Point;
use crate::error::Error;
use crate::moment::Moment;
use crate::progress::Activity;
use crate::recording::{Reach, Recording};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval};
use types::FencingToken;

/// An idle cluster gets a point this often, so that a reader can tell up to when the archive is complete.
const IDLE_POINT_EVERY: Duration = Duration::from_secs(60);

impl State {
    /// Whether a new point would show the same as the last one, and would not help to expose a clone either.
    fn is_idle(&self, setup: &str) -> bool {
        let is_recent = |point: &NewPoint| point.setup == setup && point.at.elapsed() < IDLE_POINT_EVERY;
        !self.recording.has_news && !self.is_shared && self.newest_point.as_ref().is_some_and(is_recent)
    }
}

impl Session<'_> {
    pub(super) async fn make_points(&self) -> Result<Infallible, Error> {
        let mut ticks = interval(self.context.every);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            if !self.owes_last_point() {
                let was_stopped = self.context.stop.requested_at().is_some();
                tokio::select! {
                    biased;
                    () = self.context.stop.requested(), if !was_stopped => {}
                    _ = ticks.tick() => {}
                }
            }
            let outcome = self.make_point().await;
            let has_succeeded = self.note_outcome(Activity::Reading, outcome)?;
            if !has_succeeded {
                tokio::time::sleep(RETRY_PAUSE).await;
                ticks.reset_immediately();
            }
        }
    }

    /// P47 (a last point): whether the archiver was told to stop, and has made no point since.
    fn owes_last_point(&self) -> bool {
        let Some(stopped_at) = self.context.stop.requested_at() else { return false };
        self.state().newest_point.as_ref().is_none_or(|point| point.at < stopped_at)
    }

    async fn make_point(&self) -> Result<(), Error> {
        let store = self.context.store;
        self.until(Recording::has_all_bases).await;
        self.until_there_is_room().await;
        let setup = (self.context.setup)(store.clone()).await?;
        if !self.owes_last_point() && self.confirm_idle(&setup).await? {
            return Ok(());
        }
        let (instant, at) = store.one_instant_now().await?;
        let positions: Vec<u64> = instant.positions.values().map(|position| position.0).collect();
        let tokens_issued = store.retire_tokens(FencingToken(0)).await?.0;
        if !self.wait_for_changes(&positions).await {
            return Ok(());
        }
        let moment = self.unused_moment(at);
        self.change(|state| {
            let point = Point {
                tokens_issued,
                setup: setup.clone(),
                epoch: state.lineage.epoch.0,
                recovered_at: self.recovered_at,
                viewleaders: state.lineage.viewleaders.clone(),
                processes: state.processes.clone(),
                ..Point::at(moment)
            };
            state.recording.add_point(point, &positions);
            state.newest_point = Some(NewPoint { moment, at, setup });
        });
        Ok(())
    }

    /// Returns whether nothing has changed since the last point. It finds that out without an instant, which would hold up writes.
    async fn confirm_idle(&self, setup: &str) -> Result<bool, Error> {
        let began = Instant::now();
        if !self.state().is_idle(setup) {
            return Ok(false);
        }
        let positions = read_positions(self.context.store).await?;
        if !self.wait_for_changes(&positions).await || !self.state().is_idle(setup) {
            return Ok(false);
        }
        self.confirm_history().await?;
        let state = self.state();
        let newest_moment = state.newest_point.as_ref().map(|point| point.moment);
        if newest_moment == state.written_point {
            self.context.progress.send_modify(|progress| progress.current_at = Some(began));
        }
        Ok(true)
    }

    /// Waits until the recording has the changes up to these positions. Returns `false` if it never will, as after a gap.
    async fn wait_for_changes(&self, positions: &[u64]) -> bool {
        self.until(|recording| recording.reach(positions) != Reach::Behind).await;
        self.state().recording.reach(positions) == Reach::Reached
    }

    /// P43 (true times): a point gets the wall clock's date, even if an earlier point has a later date. The date is moved only by
    /// milliseconds, so that no two points share one.
    fn unused_moment(&self, at: Instant) -> Moment {
        let mut moment = self.moment_at(at);
        let state = self.state();
        moment.stamp = moment.stamp.max(state.recording.last_stamp + 1);
        // Two readings of the wall clock differ a little.
        if let Some(before) = &state.newest_point {
            moment.time_ms = moment.time_ms.max(before.moment.time_ms + 1);
        }
        let history = self.context.reader.history();
        while history.points.contains_key(&moment.time_ms) {
            moment.time_ms += 1;
        }
        moment
    }
}
