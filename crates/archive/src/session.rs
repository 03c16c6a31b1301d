//! The work of a follower while it has the lock. Its parts run side by side, and meet in one [`Recording`].
//!
//! While the target is slow, the recording fills up, and the follower stops reading. The cluster never waits for it. If the nodes
//! forget changes meanwhile, their partitions get new bases, and the points in between are missing.

use crate::block::{self, Base, Expiry, Point, Record};
use crate::error::Error;
use crate::pack::{self, Label, Origin};
use crate::reader::Reader;
use crate::recording::{Reach, Recording};
use crate::upkeep;
use bytes::Bytes;
use client::{Lineage, WatchEvent};
use futures::future::LocalBoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use std::convert::Infallible;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use store::Store;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, MissedTickBehavior, sleep, timeout};
use types::{FencingToken, Lifetime, PartitionId};

/// An idle cluster gets a point this often, so that the archive tells how far it reaches.
const IDLE_POINT_EVERY: Duration = Duration::from_secs(60);
const UPKEEP_EVERY: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const BASES_AT_ONCE: usize = 4;
const POSITIONS_AT_ONCE: usize = 256;
/// Clocks that differ by less are both right. One that is ahead by more than an hour is probably wrong.
const CLOCKS_AGREE_MS: u64 = 1_000;
const CLOCK_AHEAD_MAX_MS: u64 = 3_600_000;

/// How far a follower is.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    /// The archive has everything that was acknowledged before.
    pub current_at: Option<Instant>,
    /// The time of its newest point, and when that was.
    pub point: Option<(u64, Instant)>,
    /// Why it has not come further.
    pub trouble: Option<String>,
}

/// What a session works with.
pub(crate) struct Means<'a> {
    pub(crate) store: &'a Store,
    pub(crate) reader: &'a Reader,
    pub(crate) setup: fn(Store) -> LocalBoxFuture<'static, Result<String, Error>>,
    pub(crate) progress: &'a watch::Sender<Progress>,
    pub(crate) keep: Duration,
    pub(crate) every: Duration,
}

pub(crate) struct Session<'a> {
    means: Means<'a>,
    origin: Origin,
    recovered_at: u64,
    state: Mutex<State>,
    /// Rings after each change of the state.
    changed: Notify,
}

struct State {
    recording: Recording,
    /// The calendar's time at some moment.
    clock: (u64, Instant),
    /// The newest point of this session, and its setup.
    point: Option<((u64, Instant), String)>,
    horizon_ms: u64,
}

/// P30 (agreed time). But a time far in the future would expire all points, so it counts only if this machine's is impossible.
fn choose_time(agreed_ms: u64, local_ms: u64, last_point_ms: Option<u64>) -> u64 {
    let is_odd = |last_ms| local_ms >= last_ms && (agreed_ms < last_ms || agreed_ms > local_ms + CLOCK_AHEAD_MAX_MS);
    if agreed_ms.abs_diff(local_ms) < CLOCKS_AGREE_MS || last_point_ms.is_some_and(is_odd) {
        local_ms
    } else {
        agreed_ms
    }
}

impl State {
    fn time_ms(&self, at: Instant) -> u64 {
        let (time_ms, known_at) = self.clock;
        (time_ms + (at - known_at).as_millis() as u64).saturating_sub((known_at - at).as_millis() as u64)
    }

    fn record(&self, event: WatchEvent) -> Option<Record> {
        let (key, value, version, lifetime) = match event {
            WatchEvent::Present { key, value, version, lifetime } => (key, Some(value), version, lifetime),
            WatchEvent::Changed { key, value, version, lifetime, .. } => (key, value, version, lifetime),
            WatchEvent::Watching | WatchEvent::Restarted { .. } => return None,
        };
        let expiry = match lifetime {
            None => Expiry::Never,
            Some(Lifetime::Milliseconds(left_ms)) => Expiry::At(self.time_ms(Instant::now()).saturating_add(left_ms)),
            Some(Lifetime::Until(time_ms)) => Expiry::At(time_ms),
            Some(Lifetime::Lease(lease)) => Expiry::WithLease(lease.0),
        };
        Some(Record { key, value, version: version.0, expiry })
    }
}

/// The newest point whose own block can be read.
pub(crate) async fn last_point(reader: &Reader) -> Result<Option<Point>, Error> {
    for time_ms in reader.times_ms().await.into_iter().rev() {
        match reader.point(time_ms).await {
            Err(Error::Incomplete(_)) => {}
            point => return point.map(Some),
        }
    }
    Ok(None)
}

/// P41 (continuous backup): neither another cluster nor a copy of this one may write into the archive.
pub(crate) fn check_origin(origin: Origin, last: Option<&Point>, lineage: &Lineage) -> Result<(), Error> {
    let is_stranger = |last: &&Point| last.viewleaders.iter().all(|address| !lineage.viewleaders.contains(address));
    if origin.cluster != lineage.cluster {
        Err(Error::Foreign(format!("another cluster, {}", origin.cluster)))
    } else if let Some(last) = last.filter(is_stranger) {
        Err(Error::Foreign(format!("the cluster at {}, of which this one may be a copy", last.viewleaders.join(","))))
    } else {
        Ok(())
    }
}

async fn positions(client: &Store) -> Result<Vec<u64>, Error> {
    let partitions: Vec<PartitionId> = client.partitions().ids().collect();
    let positions = stream::iter(partitions).map(|partition| client.position_of(partition)).buffered(POSITIONS_AT_ONCE);
    Ok(positions.map_ok(|position| position.0).try_collect().await?)
}

impl<'a> Session<'a> {
    /// Continues after the archive's last point if the cluster still has that history. Otherwise it begins a new chain.
    pub(crate) async fn begin(means: Means<'a>, origin: Origin) -> Result<Session<'a>, Error> {
        means.reader.refresh().await?;
        let (last, lineage) = (last_point(means.reader).await?, means.store.lineage().await?);
        check_origin(origin, last.as_ref(), &lineage)?;
        let clock = (
            choose_time(lineage.time_ms, means.store.calendar_ms(), last.as_ref().map(|it| it.time_ms)),
            Instant::now(),
        );
        let now = positions(means.store).await?;
        let is_continued = |last: &&Point| {
            let is_within = last.positions.iter().zip(&now).all(|(archived, now)| archived.reached <= *now);
            is_within && last.recovered_at == lineage.recovered_at.0 && last.epoch <= lineage.epoch.0
        };
        let recording = match last.as_ref().filter(is_continued) {
            Some(last) => Recording::after(last, &*means.reader.history().await),
            None => {
                tracing::info!("copying all keys");
                let last_ms = last.map_or(0, |last| last.time_ms).max(clock.0.saturating_sub(1));
                Recording::new(means.store.random() as u32, now.len(), last_ms)
            }
        };
        let recording = recording.with_blocks_of(means.reader.target().block_bytes());
        let state =
            Mutex::new(State { recording, clock, point: None, horizon_ms: means.reader.catalog().await.horizon_ms() });
        Ok(Session { means, origin, recovered_at: lineage.recovered_at.0, state, changed: Notify::new() })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let outcome = change(&mut self.state());
        self.changed.notify_waiters();
        outcome
    }

    async fn until(&self, holds: impl Fn(&Recording) -> bool) {
        loop {
            let changed = self.changed.notified();
            if holds(&self.state().recording) {
                return;
            }
            changed.await;
        }
    }

    async fn until_there_is_room(&self) {
        self.until(|recording| (recording.waiting_bytes() as u64) < self.means.reader.target().pack_bytes()).await;
    }

    /// Notes an error after which it is worth going on.
    fn endure(&self, error: Error) -> Result<(), Error> {
        if error.is_final() || matches!(error, Error::Interrupted(_)) {
            return Err(error);
        }
        let trouble = Some(error.to_string());
        self.means.progress.send_modify(|progress| {
            if std::mem::replace(&mut progress.trouble, trouble).is_none() {
                tracing::warn!(%error, "the backup is held up");
            }
        });
        Ok(())
    }

    fn note_current(&self, at: Instant, point: (u64, Instant)) {
        self.means.progress.send_modify(|progress| {
            if progress.trouble.is_some() || progress.point.is_none() {
                tracing::info!("the backup is current");
            }
            *progress = Progress { current_at: Some(at).max(progress.current_at), point: Some(point), trouble: None };
        });
    }

    pub(crate) async fn run(&self) -> Error {
        let all = tokio::try_join!(
            self.copy_changes(),
            self.copy_bases(),
            self.make_points(),
            self.write_packs(),
            self.keep_up()
        );
        let Err(error) = all;
        error
    }

    async fn copy_changes(&self) -> Result<Infallible, Error> {
        let cursor = self.state().recording.cursor();
        let mut watch = self.means.store.watch_for_backup(cursor);
        loop {
            self.until_there_is_room().await;
            let (partition, events, through) = watch.try_next().await?.expect("a watch ends with an error");
            self.change(|state| match through {
                Some(through) => {
                    let records: Vec<Record> = events.into_iter().filter_map(|event| state.record(event)).collect();
                    state.recording.add_changes(partition, &records, through.0);
                }
                None if events.contains(&WatchEvent::Restarted { partition }) => state.recording.note_gap(partition),
                None => {}
            });
        }
    }

    async fn copy_bases(&self) -> Result<Infallible, Error> {
        loop {
            let (lacking, has_all) = {
                let recording = &self.state().recording;
                let stale_ms = recording.last_ms.saturating_sub(self.means.keep.as_millis() as u64 / 2);
                (recording.lacking_bases(stale_ms), recording.has_all_bases())
            };
            // Unless points have to wait for them, bases leave most of the time to the cluster's clients.
            let copy =
                |partition| async move { self.copy_base(partition, has_all).await.or_else(|error| self.endure(error)) };
            let copies = stream::iter(lacking).map(copy).buffer_unordered(if has_all { 1 } else { BASES_AT_ONCE });
            copies.try_collect::<()>().await?;
            sleep(if has_all { RETRY_PAUSE } else { RETRY_PAUSE / 10 }).await;
        }
    }

    async fn copy_base(&self, partition: PartitionId, is_paced: bool) -> Result<(), Error> {
        let (client, id) = (self.means.store, self.means.store.random());
        let after = client.position_of(partition).await?.0;
        let mut base = Base { after, through: after, since_ms: 0, id, parts: 0, bytes: 0 };
        let (mut next, mut bytes) = (Some(Bytes::new()), Vec::new());
        while let Some(after) = next {
            self.until_there_is_room().await;
            let (began, events) = (Instant::now(), client.values_of(partition, after).await?);
            next = events.1;
            let has_all_bases = self.change(|state| {
                events
                    .0
                    .into_iter()
                    .filter_map(|event| state.record(event))
                    .for_each(|it| block::append(&it, &mut bytes));
                if bytes.len() >= self.means.reader.target().block_bytes() || (next.is_none() && !bytes.is_empty()) {
                    state.recording.add_values(partition, &mut base, std::mem::take(&mut bytes));
                }
                state.recording.has_all_bases()
            });
            if is_paced && has_all_bases {
                sleep((3 * began.elapsed()).min(RETRY_PAUSE)).await;
            }
        }
        base.through = client.position_of(partition).await?.0;
        self.change(|state| state.recording.add_base(partition, base));
        Ok(())
    }

    async fn make_points(&self) -> Result<Infallible, Error> {
        let mut ticks = tokio::time::interval(self.means.every);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            if let Err(error) = self.make_point().await {
                self.endure(error)?;
                ticks.reset_after(RETRY_PAUSE);
            }
        }
    }

    /// Takes no instant if nothing has changed, so that an idle cluster isn't disturbed.
    async fn make_point(&self) -> Result<(), Error> {
        // After a recovery, a watch can wait for a position that is gone.
        while timeout(self.means.every, self.until(Recording::has_all_bases)).await.is_err() {
            self.lineage().await?;
        }
        self.until_there_is_room().await;
        let (setup, began) = ((self.means.setup)(self.means.store.clone()).await?, Instant::now());
        let is_quiet = |state: &State| {
            let is_recent = |((_, at), same): &(_, String)| *same == setup && Instant::elapsed(at) < IDLE_POINT_EVERY;
            !state.recording.has_news && state.point.as_ref().is_some_and(is_recent)
        };
        if is_quiet(&self.state()) {
            let positions = positions(self.means.store).await?;
            self.reach(&positions).await?;
            let (state, written) = (self.state(), self.means.progress.borrow().point);
            if is_quiet(&state) && state.recording.reach(&positions) == Reach::Reached {
                written
                    .iter()
                    .filter(|it| it.0 == state.recording.last_ms)
                    .for_each(|it| self.note_current(began, *it));
                return Ok(());
            }
        }
        let (instant, at) = self.means.store.one_instant_now().await?;
        let positions: Vec<u64> = instant.positions.values().map(|position| position.0).collect();
        let tokens_issued = self.means.store.retire_tokens(FencingToken(0)).await?.0;
        let Lineage { epoch, viewleaders, .. } = self.reach(&positions).await?;
        self.change(|state| {
            if state.recording.reach(&positions) == Reach::Reached {
                let (time_ms, recovered_at, epoch) = (state.time_ms(at), self.recovered_at, epoch.0);
                let point = Point {
                    time_ms,
                    tokens_issued,
                    setup: setup.clone(),
                    epoch,
                    recovered_at,
                    viewleaders,
                    ..Point::default()
                };
                state.point = Some(((state.recording.add_point(point, &positions), at), setup));
            }
        });
        Ok(())
    }

    /// Waits until the changes up to these positions have come, or can't any more. Then confirms that they are of the same history.
    async fn reach(&self, positions: &[u64]) -> Result<Lineage, Error> {
        while timeout(self.means.every, self.until(|it| it.reach(positions) != Reach::Behind)).await.is_err() {
            self.lineage().await?;
        }
        self.lineage().await
    }

    async fn lineage(&self) -> Result<Lineage, Error> {
        let lineage = self.means.store.lineage().await?;
        check_origin(self.origin, None, &lineage)?;
        if lineage.recovered_at.0 != self.recovered_at {
            return Err(Error::Interrupted("the cluster was recovered, so its history begins anew".to_owned()));
        }
        let state = &mut *self.state();
        state.clock = (
            choose_time(lineage.time_ms, self.means.store.calendar_ms(), Some(state.recording.last_ms)),
            Instant::now(),
        );
        Ok(lineage)
    }

    async fn write_packs(&self) -> Result<Infallible, Error> {
        let (target, catalog) = (self.means.reader.target(), self.means.reader.catalog().await);
        let mut last = catalog.packs.values().next_back().map(|pack| (pack.label.span_ms.1, pack.name().to_owned()));
        loop {
            self.until(|it| {
                it.has_points() || it.waiting_bytes() as u64 >= self.means.reader.target().pack_bytes() / 2
            })
            .await;
            let (point, now_ms, horizon_ms, blocks) = self.change(|state| {
                let point = state.point.as_ref().map(|(point, _)| *point).filter(|_| state.recording.has_points());
                (
                    point,
                    state.time_ms(Instant::now()).max(state.recording.last_ms),
                    state.horizon_ms,
                    state.recording.take(),
                )
            });
            let time_ms = now_ms.max(last.as_ref().map_or(0, |(time_ms, _)| time_ms + 1));
            let name = pack::new_name(time_ms, self.means.store.random());
            let follows = Vec::from_iter(last.replace((time_ms, name.clone())));
            let pack =
                target.encode(&Label { origin: self.origin, span_ms: (time_ms, time_ms), horizon_ms, follows }, blocks);
            while let Err(error) = target.write(&name, &pack).await {
                self.endure(error)?;
                sleep(RETRY_PAUSE).await;
            }
            point.into_iter().for_each(|point| self.note_current(point.1, point));
        }
    }

    async fn keep_up(&self) -> Result<Infallible, Error> {
        loop {
            sleep(UPKEEP_EVERY.min(self.means.keep / 4).max(self.means.every)).await;
            self.tidy().await.or_else(|error| self.endure(error))?;
        }
    }

    async fn tidy(&self) -> Result<(), Error> {
        let (reader, keep_ms) = (self.means.reader, self.means.keep.as_millis() as u64);
        let written = self.means.progress.borrow().point;
        reader.refresh().await?;
        // What the next points would rest on may have been deleted or damaged.
        if let Some((time_ms, _)) = written {
            let is_whole = match reader.point(time_ms).await {
                Err(Error::Incomplete(_)) => false,
                point => reader.history().await.can_restore(&point?),
            };
            if !is_whole {
                return Err(Error::Interrupted(
                    "the archive lacks objects, so the keys in them are copied again".to_owned(),
                ));
            }
        }
        upkeep::tidy(reader, keep_ms, self.means.store.random()).await?;
        reader.target().delete_unfinished();
        let horizon_ms = upkeep::horizon_ms(&reader.times_ms().await, keep_ms);
        self.change(|state| {
            state.horizon_ms = state.horizon_ms.max(horizon_ms);
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against points by a wrong clock of the follower, and against a jump of the cluster's time that expires all points.
    #[test]
    fn the_agreed_time_counts_unless_it_is_far_ahead() {
        let (now, day) = (1_800_000_000_000, 86_400_000);
        assert_eq!(choose_time(now, now + day, Some(now - 5)), now);
        assert_eq!(choose_time(now, now - day, Some(now - 5)), now);
        assert_eq!(choose_time(now, now - day, None), now);
        assert_eq!(choose_time(now + day, now, Some(now - 5)), now);
        assert_eq!(choose_time(now - day, now, Some(now - 5)), now);
    }
}
