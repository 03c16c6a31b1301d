//! What the parts of a session share, and how a session begins.

use crate::agreed_time::AgreedTime;
use crate::block::{Chain, Point};
use crate::continuity::ViewleaderProcesses;
use crate::error::Error;
use crate::history::BlockId;
use crate::moment::Moment;
use crate::pack::{Label, Origin};
use crate::progress::{Activity, Progress};
use crate::reader::Reader;
use crate::recording::Recording;
use crate::retention::Retention;
use client::Lineage;
use futures::future::LocalBoxFuture;
use futures::{StreamExt, TryStreamExt, stream};
use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;
use store::Store;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::Instant;

pub(super) const RETRY_PAUSE: Duration = Duration::from_secs(1);
const POSITIONS_AT_ONCE: usize = 256;

/// Whether the archiver was told to stop, and when.
#[derive(Default)]
pub(crate) struct Stop {
    at: Cell<Option<Instant>>,
    wake: Notify,
}

impl Stop {
    pub(crate) fn request(&self) -> Instant {
        let now = Instant::now();
        self.at.set(Some(now));
        self.wake.notify_waiters();
        now
    }

    pub(super) fn requested_at(&self) -> Option<Instant> {
        self.at.get()
    }

    pub(crate) async fn requested(&self) {
        if self.at.get().is_none() {
            self.wake.notified().await;
        }
    }
}

/// How far the reading back is. It outlasts a session, so that frequent interruptions neither repeat nor prevent it.
#[derive(Default)]
pub(crate) struct ReadBack {
    /// When the last complete pass began.
    pub(super) last_began: Option<Instant>,
    pub(super) began: Option<Instant>,
    /// What this pass has verified.
    pub(super) blocks: BTreeSet<BlockId>,
    pub(super) indexes: BTreeSet<String>,
}

/// What a session gets from its [archiver](crate::Archiver).
pub(crate) struct Context<'a> {
    pub(crate) store: &'a Store,
    /// The archiver refreshes it just before the session begins.
    pub(crate) reader: &'a Reader,
    pub(crate) setup: fn(Store) -> LocalBoxFuture<'static, Result<String, Error>>,
    pub(crate) progress: &'a watch::Sender<Progress>,
    pub(crate) stop: &'a Stop,
    pub(crate) origin: Origin,
    pub(crate) keep: Option<Duration>,
    pub(crate) keep_by_default: Duration,
    pub(crate) every: Duration,
    pub(crate) read_back_every: Option<Duration>,
    pub(crate) read_back: &'a RefCell<ReadBack>,
    pub(crate) does_upkeep: bool,
}

pub(crate) struct Session<'a> {
    pub(super) context: Context<'a>,
    pub(super) began_at: Instant,
    /// `began_at` as a moment of the archive.
    pub(super) first_moment: Moment,
    /// [`Lineage::recovered_at`] when the session began.
    pub(super) recovered_at: u64,
    state: RefCell<State>,
    /// Notified after each change of the state.
    changed: Notify,
    /// Held during each write of a new pack, and while the upkeep makes room. So the upkeep gets the room that it frees.
    pub(super) writing: Mutex<()>,
}

pub(super) struct State {
    pub(super) recording: Recording,
    pub(super) agreed_time: AgreedTime,
    /// As the cluster last reported it.
    pub(super) lineage: Lineage,
    pub(super) processes: ViewleaderProcesses,
    pub(super) newest_point: Option<NewPoint>,
    /// The newest point that is in the target.
    pub(super) written_point: Option<Moment>,
    /// The horizon and the retention that the next pack will state.
    pub(super) horizon: u64,
    pub(super) retention: Retention,
    /// This session began with a shorter `--keep` than the archive had.
    pub(super) has_shortened_keep: bool,
    /// Another chain has got points lately. It may be a clone's.
    pub(super) is_shared: bool,
}

/// A point of this session.
pub(super) struct NewPoint {
    pub(super) moment: Moment,
    pub(super) at: Instant,
    pub(super) setup: String,
}

pub(super) async fn read_lineage(store: &Store) -> Result<(Lineage, AgreedTime), Error> {
    let asked = Instant::now();
    let lineage = store.lineage().await?;
    let agreed_time = AgreedTime::read(lineage.time_ms, asked, store.wall_clock_ms());
    Ok((lineage, agreed_time))
}

pub(super) async fn read_positions(store: &Store) -> Result<Vec<u64>, Error> {
    let positions = stream::iter(store.partitions().ids()).map(|id| store.position_of(id)).buffered(POSITIONS_AT_ONCE);
    Ok(positions.map_ok(|position| position.0).try_collect().await?)
}

/// No other cluster may write into the archive.
pub(crate) fn check_origin(origin: Origin, lineage: &Lineage) -> Result<(), Error> {
    if origin.cluster != lineage.cluster {
        return Err(Error::Foreign(format!("another cluster, {}", origin.cluster)));
    }
    Ok(())
}

/// P42 (one history): whether the cluster still has all that led to this point, of whose viewleader processes one is still running.
fn continues(last: &Point, lineage: &Lineage, positions: &[u64]) -> bool {
    let has_all_positions = last.positions.iter().zip(positions).all(|(archived, now)| archived.reached <= *now);
    let is_same_history = last.recovered_at == lineage.recovered_at.0;
    is_same_history && has_all_positions && last.epoch <= lineage.epoch.0
}

/// The moment at which a session begins, after all that the archive has.
fn first_moment(reader: &Reader, time_ms: u64) -> Moment {
    let last = reader.moments().last().copied().unwrap_or(Moment::of_time(time_ms));
    // The wall clock keeps the order right even if a late listing hides the newest packs.
    let by_wall_clock = last.stamp + time_ms.saturating_sub(last.time_ms);
    let newest_stamp = reader.catalog().packs.values().map(|pack| pack.label.span.1).max().unwrap_or_default();
    Moment { stamp: by_wall_clock.max(newest_stamp + 1), time_ms, uptime_ms: last.uptime_ms }
}

impl<'a> Session<'a> {
    /// Continues after this cluster's last point if the cluster still has that history. Otherwise it begins a new chain.
    pub(crate) async fn begin(context: Context<'a>) -> Result<Session<'a>, Error> {
        let Context { store, reader, .. } = context;
        let last_points = reader.last_points().await?;
        let running = ViewleaderProcesses::ask(store, &ViewleaderProcesses::default()).await?;
        // P42 (one history): only a viewleader process that still runs shows that a point is this cluster's. Later points may be a clone's.
        let last = last_points.into_iter().find(|point| point.processes.vouch_for(&running));
        let (lineage, agreed_time) = read_lineage(store).await?;
        check_origin(context.origin, &lineage)?;
        // Another archiver may have found damage, and have ended before it could heal it.
        if last.as_ref().map(|last| last.time_ms) != context.progress.borrow().point.map(|(time_ms, _)| time_ms) {
            context.read_back.take();
        }
        let positions = read_positions(store).await?;
        let now = Instant::now();
        let first = first_moment(reader, agreed_time.time_ms(now));

        let block_bytes = reader.target().block_bytes();
        let (recording, mut processes) = match last {
            Some(last) if continues(&last, &lineage, &positions) => {
                let recording = Recording::after(&last, &reader.history(), block_bytes);
                (recording, last.processes)
            }
            _ => {
                tracing::info!("copying all keys");
                let chain = store.random() as Chain;
                let recording = Recording::new(chain, positions.len(), first.stamp - 1, block_bytes);
                (recording, ViewleaderProcesses::default())
            }
        };
        processes.add(running);
        let catalog = reader.catalog();
        let retention = match catalog.retention() {
            Some(stored) => stored,
            None => Retention::assumed(&reader.moments(), context.keep_by_default),
        };
        let state = State {
            recording,
            agreed_time,
            processes,
            newest_point: None,
            written_point: None,
            horizon: catalog.horizon(),
            retention,
            has_shortened_keep: false,
            is_shared: false,
            lineage: lineage.clone(),
        };
        let session = Session {
            context,
            began_at: now,
            first_moment: first,
            recovered_at: lineage.recovered_at.0,
            state: RefCell::new(state),
            changed: Notify::new(),
            writing: Mutex::default(),
        };
        Ok(session)
    }

    /// The moment of an instant during this session.
    pub(super) fn moment_at(&self, at: Instant) -> Moment {
        let first = self.first_moment;
        let elapsed_ms = (at - self.began_at).as_millis() as u64;
        Moment {
            stamp: first.stamp + elapsed_ms,
            time_ms: self.state().agreed_time.time_ms(at),
            uptime_ms: first.uptime_ms + elapsed_ms,
        }
    }

    /// The label of a new pack with this stamp.
    pub(super) fn label(&self, stamp: u64) -> Label {
        let state = self.state();
        Label::new(self.context.origin, stamp, state.horizon, state.retention)
    }

    pub(super) fn state(&self) -> Ref<'_, State> {
        self.state.borrow()
    }

    pub(super) fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let outcome = change(&mut self.state.borrow_mut());
        self.changed.notify_waiters();
        outcome
    }

    pub(super) async fn until(&self, holds: impl Fn(&Recording) -> bool) {
        self.until_state(|state| holds(&state.recording)).await;
    }

    pub(super) async fn until_a_point_is_written(&self) {
        self.until_state(|state| state.written_point.is_some()).await;
    }

    async fn until_state(&self, holds: impl Fn(&State) -> bool) {
        loop {
            let changed = self.changed.notified();
            if holds(&self.state()) {
                return;
            }
            changed.await;
        }
    }

    pub(super) async fn until_there_is_room(&self) {
        let pack_bytes = self.context.reader.target().pack_bytes();
        self.until(|recording| recording.waiting_bytes() < pack_bytes).await;
    }

    /// Records the outcome of an attempt in the [`Progress`]. Returns whether the attempt has succeeded.
    ///
    /// # Errors
    /// The attempt's error, if it ends the session.
    pub(super) fn note_outcome(&self, activity: Activity, outcome: Result<(), Error>) -> Result<bool, Error> {
        match outcome {
            Ok(()) => {
                if self.context.progress.borrow().is_failing(activity) {
                    self.context.progress.send_modify(|progress| progress.note_success(activity));
                }
                Ok(true)
            }
            Err(error) if error.is_final() || matches!(error, Error::Interrupted(_) | Error::Flawed(_)) => Err(error),
            Err(error) => {
                self.context.progress.send_modify(|progress| progress.note_failure(activity, &error));
                Ok(false)
            }
        }
    }
}
