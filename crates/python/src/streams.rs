//! Scans and watches.

use crate::call::{Call, lock};
use crate::errors::{CompactedError, InvalidError, exception};
use crate::unforked::Unforked;
use client::{Client, Cursor, ScanItem, WatchEvent, WatchFrom, WatchTarget};
use futures::FutureExt;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Mutex;
use tokio::time::timeout;
use types::{PartitionId, Seq};

/// A batch of a scan ends with the item that makes it this long.
const BATCH_ITEMS: usize = 256;
const BATCH_BYTES: usize = 1 << 20;
/// A cursor also moves without events. An old one could be compacted although nothing was missed.
const CURSOR_EVERY: Duration = Duration::from_millis(100);

/// A key, its value, its version, and whether it has expired.
type Event = (Vec<u8>, Option<Vec<u8>>, u64, bool);

#[pyclass(frozen, module = "ringleader._native")]
pub(crate) struct Scan(Unforked<(Arc<Mutex<client::Scan>>, Handle)>);

impl Scan {
    pub(crate) fn new(scan: client::Scan) -> Scan {
        Scan(Unforked::new((Arc::new(scan.into()), Handle::current())))
    }
}

#[pymethods]
impl Scan {
    /// The call returns no items at the end.
    fn next_batch(&self) -> PyResult<Call> {
        let (scan, runtime) = self.0.get()?;
        let scan = scan.clone();
        Ok(Call::start(runtime, async move {
            let (mut scan, mut items, mut bytes) = (scan.lock().await, Vec::new(), 0);
            while items.len() < BATCH_ITEMS && bytes < BATCH_BYTES {
                let Some(ScanItem { key, value, version, .. }) = scan.next().await.map_err(exception)? else { break };
                bytes += value.len();
                items.push((Vec::from(key), Vec::from(value), version.0));
            }
            Ok(items)
        }))
    }
}

struct Watching {
    watch: Arc<Mutex<client::Watch>>,
    /// The cursor without the event that [`Watch::next`] returns.
    before_wait: Arc<std::sync::Mutex<Cursor>>,
    partitions: usize,
    runtime: Handle,
}

#[pyclass(frozen, module = "ringleader._native")]
pub(crate) struct Watch(Unforked<Watching>);

/// `PARTITION:POSITION`, separated by commas.
fn parse_cursor(text: &str) -> Option<Cursor> {
    let position = |part: &str| {
        let (partition, position) = part.split_once(':')?;
        Some((PartitionId(partition.parse().ok()?), Seq(position.parse().ok()?)))
    };
    Some(Cursor { positions: text.split(',').map(position).collect::<Option<_>>()? })
}

async fn next_event(watch: &mut client::Watch) -> PyResult<Event> {
    loop {
        return match watch.next().await.map_err(exception)? {
            WatchEvent::Watching => continue,
            WatchEvent::Present { key, value, version, .. } => Ok((key.into(), Some(value.into()), version.0, false)),
            WatchEvent::Changed { key, value, version, expired, .. } => {
                Ok((key.into(), value.map(Vec::from), version.0, expired))
            }
            WatchEvent::Restarted { .. } => {
                Err(CompactedError::new_err("the watch has fallen too far behind; start again from the current values"))
            }
        };
    }
}

impl Watch {
    pub(crate) async fn open(
        client: &Client,
        target: WatchTarget,
        after: Option<&str>,
        initial: bool,
    ) -> PyResult<Watch> {
        let partitions = match &target {
            WatchTarget::Key(key) => vec![client.view().partition_of(key)],
            WatchTarget::Prefix(_) => client.view().partition_count.ids().collect(),
        };
        let from = match after {
            // The library would watch a partition that the cursor lacks from now on, and so skip changes.
            Some(text) => match parse_cursor(text).filter(|cursor| cursor.positions.keys().eq(&partitions)) {
                Some(cursor) => WatchFrom::After(cursor),
                None => return Err(InvalidError::new_err("after: this is no cursor of a watch of these keys")),
            },
            None if initial => WatchFrom::Current,
            None => WatchFrom::Now,
        };
        let is_from_now = from == WatchFrom::Now;
        let mut watch = client.watch(target, from).map_err(exception)?;
        // Changes up to here precede the call's end, so the caller doesn't expect them.
        while is_from_now && watch.next().await.map_err(exception)? != WatchEvent::Watching {}
        let (watch, partitions) = (Arc::new(watch.into()), partitions.len());
        Ok(Watch(Unforked::new(Watching {
            watch,
            before_wait: Arc::default(),
            partitions,
            runtime: Handle::current(),
        })))
    }

    fn unused(&self) -> PyResult<tokio::sync::MutexGuard<'_, client::Watch>> {
        self.0.get()?.watch.try_lock().map_err(|_| PyRuntimeError::new_err("another thread or task reads this watch"))
    }
}

#[pymethods]
impl Watch {
    /// An event that has arrived.
    fn poll(&self) -> PyResult<Option<Event>> {
        next_event(&mut *self.unused()?).now_or_never().transpose()
    }

    fn next(&self) -> PyResult<Call> {
        let Watching { watch, before_wait, runtime, .. } = self.0.get()?;
        lock(before_wait).clone_from(self.unused()?.cursor());
        let (watch, before_wait) = (watch.clone(), before_wait.clone());
        Ok(Call::start(runtime, async move {
            let mut watch = watch.lock().await;
            loop {
                if let Ok(event) = timeout(CURSOR_EVERY, next_event(&mut watch)).await {
                    return event;
                }
                lock(&before_wait).clone_from(watch.cursor());
            }
        }))
    }

    /// `None` while current values are being reported. `is_waiting`: the caller hasn't taken the result of [`Watch::next`] yet.
    fn cursor(&self, is_waiting: bool) -> PyResult<Option<String>> {
        let Watching { before_wait, partitions, .. } = self.0.get()?;
        let Cursor { positions } = if is_waiting { lock(before_wait).clone() } else { self.unused()?.cursor().clone() };
        let parts = positions.iter().map(|(partition, position)| format!("{}:{}", partition.0, position.0));
        Ok((positions.len() == *partitions).then(|| Vec::from_iter(parts).join(",")))
    }
}
