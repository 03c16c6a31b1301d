//! A watch. Any number of threads and tasks may read it: each event goes to one of them.
//!
//! Waiting and taking are separate steps, so a wait that is interrupted loses no event.

use crate::call::{Call, lock};
use crate::errors::{CompactedError, exception};
use crate::unforked::Unforked;
use client::{Client, Cursor, WatchEvent, WatchFrom, WatchStatus, WatchTarget};
use futures::FutureExt;
use pyo3::prelude::*;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

/// A cursor also moves without events. An old one could be compacted although nothing was missed.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// If the program asks for the status.
const LOOK_OFTEN: Duration = Duration::from_millis(100);

/// A watch is not current if the program has left an event for this long.
const UNTAKEN_MAX: Duration = Duration::from_secs(1);

/// A key, its value, its version, whether it has expired, and whether its transaction has more events.
type Event = (Vec<u8>, Option<Vec<u8>>, u64, bool, bool);
/// `None` if the watch has loaded, and has no event that would tell.
type Arrival = PyResult<Option<Event>>;

struct Reader {
    watch: client::Watch,
    is_loading: bool,
    /// While it loads, one event is held back. So the program has its cursor together with the last one.
    held: Option<Event>,
    /// Changes were lost. The library would load the values again, but an event can't tell the program to forget the old ones.
    has_restarted: bool,
}

impl Reader {
    /// Safe to cancel.
    async fn next(&mut self) -> Arrival {
        loop {
            if self.has_restarted {
                return Err(CompactedError::new_err("the watch has lost changes; start again from the current values"));
            }
            if self.is_loading && !self.watch.is_loading() {
                self.is_loading = false;
                return Ok(self.held.take());
            }
            let event = match self.watch.next().await {
                Ok(WatchEvent::Watching) => continue,
                Ok(WatchEvent::Present { key, value, version, .. }) => {
                    (key.into(), Some(value.into()), version.0, false, false)
                }
                Ok(WatchEvent::Changed { key, value, version, expired, more, .. }) => {
                    (key.into(), value.map(Vec::from), version.0, expired, more)
                }
                Ok(WatchEvent::Restarted { .. }) => {
                    self.has_restarted = true;
                    continue;
                }
                // The next call gets the error again.
                Err(error) => return self.held.take().map(Some).ok_or_else(|| exception(error)),
            };
            match if self.is_loading { self.held.replace(event) } else { Some(event) } {
                None => {}
                event => return Ok(event),
            }
        }
    }

    fn cursor(&self) -> Option<Cursor> {
        (!self.is_loading).then(|| self.watch.cursor().clone())
    }
}

#[derive(Default)]
struct State {
    /// `None` while a task waits with it, and after the end.
    reader: Option<Reader>,
    /// What that task has got, until a caller takes it.
    arrived: Option<Arrival>,
    arrived_at: Option<Instant>,
    /// The cursor from before that, and the status.
    cursor: Option<Cursor>,
    is_current: bool,
    /// Finding out the status costs requests, so it begins when the program first asks.
    wants_status: bool,
    task: JoinSet<()>,
    is_closed: bool,
}

impl State {
    /// The reader, if the program has all that it has read.
    fn idle_reader(&mut self) -> Option<&mut Reader> {
        self.reader.as_mut().filter(|_| self.arrived.is_none())
    }

    /// An event that has arrived.
    fn take(&mut self) -> Arrival {
        self.arrived.take().or_else(|| self.reader.as_mut()?.next().now_or_never()).unwrap_or(Ok(None))
    }

    fn look_at(&mut self, reader: &mut Reader) {
        self.cursor = reader.cursor();
        let status = if self.wants_status { reader.watch.status() } else { reader.watch.known_status() };
        self.is_current = !reader.is_loading && status == WatchStatus::Current;
    }
}

struct Watching {
    state: Arc<Mutex<State>>,
    /// Signals that something has arrived, or that the watch is closed.
    news: watch::Sender<()>,
    runtime: Handle,
    has_whole_transactions: Result<(), client::Error>,
}

impl Watching {
    fn close(&self) {
        let mut state = lock(&self.state);
        (state.reader, state.arrived, state.is_current, state.is_closed) = (None, None, false, true);
        state.task.abort_all();
        self.news.send_replace(());
    }
}

impl Drop for Watching {
    fn drop(&mut self) {
        self.close();
    }
}

#[pyclass(frozen, module = "ringleader._native")]
pub(crate) struct Watch(Unforked<Watching>);

impl Watch {
    pub(crate) async fn open(
        client: &Client,
        target: WatchTarget,
        (after, initial): (Option<&str>, bool),
        fail_after: Option<Duration>,
    ) -> PyResult<Watch> {
        let from = match after {
            Some(text) => WatchFrom::After(text.parse().map_err(exception)?),
            None if initial => WatchFrom::Current,
            None => WatchFrom::Now,
        };
        let is_from_now = from == WatchFrom::Now;
        let mut watch = client.watch(target, from).map_err(exception)?;
        // Changes up to here precede the call's end, so the caller doesn't expect them.
        while is_from_now && watch.next().await.map_err(exception)? != WatchEvent::Watching {}
        if let Some(limit) = fail_after {
            watch = watch.fail_if_away_for(limit);
        }
        let has_whole_transactions = watch.check_has_whole_transactions();
        let reader = Some(Reader { is_loading: watch.is_loading(), watch, held: None, has_restarted: false });
        let state = Arc::new(Mutex::new(State { reader, ..State::default() }));
        Ok(Watch(Unforked::new(Watching {
            state,
            news: watch::Sender::default(),
            runtime: Handle::current(),
            has_whole_transactions,
        })))
    }
}

async fn wait_with(mut reader: Reader, state: Arc<Mutex<State>>, news: watch::Sender<()>) {
    let arrived = loop {
        let pause = if lock(&state).wants_status { LOOK_OFTEN } else { LOOK_EVERY };
        match timeout(pause, reader.next()).await {
            Ok(arrived) => break arrived,
            Err(_) => lock(&state).look_at(&mut reader),
        }
    };
    let mut state = lock(&state);
    if !state.is_closed {
        (state.reader, state.arrived, state.arrived_at) = (Some(reader), Some(arrived), Some(Instant::now()));
    }
    news.send_replace(());
}

#[pymethods]
impl Watch {
    /// An event that has arrived, or all of its transaction.
    fn poll(&self, whole_transaction: bool) -> PyResult<Vec<Event>> {
        let Watching { state, runtime, has_whole_transactions, .. } = self.0.get()?;
        if whole_transaction {
            has_whole_transactions.clone().map_err(exception)?;
        }
        let (mut state, _entered) = (lock(state), runtime.enter());
        let mut events = Vec::from_iter(state.take()?);
        // The events of a transaction arrive together.
        while whole_transaction
            && matches!(events.last(), Some((.., true)))
            && let Some(next) = state.take()?
        {
            events.push(next);
        }
        Ok(events)
    }

    /// The call ends when there may be an event, or the watch has loaded or is closed.
    fn ready(&self) -> PyResult<Call> {
        let Watching { state: shared, news, runtime, .. } = self.0.get()?;
        let (mut state, mut changes) = (lock(shared), news.subscribe());
        if state.arrived.is_some() || state.is_closed {
            changes.mark_changed();
        } else if let Some(mut reader) = state.reader.take() {
            state.look_at(&mut reader);
            state.task = JoinSet::new();
            state.task.spawn_on(wait_with(reader, shared.clone(), news.clone()), runtime);
        }
        Ok(Call::start(runtime, async move { Ok(changes.changed().await.is_ok()) }))
    }

    /// Whether initial values are left.
    fn is_loading(&self) -> PyResult<bool> {
        let mut state = lock(&self.0.get()?.state);
        Ok(state.idle_reader().map(|reader| reader.is_loading).unwrap_or(state.cursor.is_none()))
    }

    fn is_current(&self) -> PyResult<bool> {
        let mut state = lock(&self.0.get()?.state);
        state.wants_status = true;
        let is_current = |reader: &mut Reader| !reader.is_loading && reader.watch.status() == WatchStatus::Current;
        // An event that the task has taken may be one that the watch had lacked.
        let is_recent = state.is_current && state.arrived_at.is_some_and(|at| at.elapsed() < UNTAKEN_MAX);
        let lacks_event = matches!(state.arrived, Some(Ok(Some(_)))) && !is_recent;
        Ok(state.reader.as_mut().map(is_current).unwrap_or(state.is_current) && !lacks_event)
    }

    /// `None` while initial values are left.
    fn cursor(&self) -> PyResult<Option<String>> {
        let mut state = lock(&self.0.get()?.state);
        let cursor = state.idle_reader().map(|reader| reader.cursor()).unwrap_or_else(|| state.cursor.clone());
        Ok(cursor.as_ref().map(Cursor::to_string))
    }

    /// Ends all waits.
    fn close(&self) {
        self.0.get().into_iter().for_each(Watching::close);
    }
}
