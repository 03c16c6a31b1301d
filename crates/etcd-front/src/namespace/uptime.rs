//! P50 (leases): clocks that run only while the store takes writes. Clients can't renew a lease while it doesn't.
//!
//! Each partition has its own clock, because one partition can be down while the others work. A front probes only the
//! partitions in which it knows of a lease.

use crate::storage::Log;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use types::PartitionId;

const PROBE_PAUSE: Duration = Duration::from_millis(500);
/// At most this much of a pause between probes counts. A longer pause means that the front itself has stalled.
const COUNTED_PAUSE: Duration = Duration::from_millis(700);
/// At most this much of a wait for the store counts.
pub(super) const COUNTED_WAIT: Duration = Duration::from_millis(250);
/// After an answer that takes this long, the front may have missed something.
const LAPSE: Duration = Duration::from_secs(1);
/// Without any answer for this long, a front is cut off.
const SILENCE_MAX: Duration = Duration::from_secs(6);

/// Whether a front reaches the store at all.
#[derive(Debug)]
pub(crate) struct Contact {
    answered_at: Mutex<Option<Instant>>,
    lapses: AtomicU64,
}

impl Contact {
    /// Returns whether the store has answered.
    pub(crate) async fn probe(&self, answers: impl Future<Output = bool>) -> bool {
        let began = Instant::now();
        let mut answers = pin!(answers);
        // Other calls may get through while this one is stuck, and their commits must already know of the lapse.
        let has_answered = loop {
            if let Ok(has_answered) = timeout(LAPSE, &mut answers).await {
                break has_answered;
            }
            self.lapses.fetch_add(1, Relaxed);
        };
        if has_answered {
            *self.answered_at.lock() = Some(Instant::now());
        }
        if !has_answered || began.elapsed() > LAPSE {
            self.lapses.fetch_add(1, Relaxed);
        }
        has_answered
    }

    pub(crate) fn is_alive(&self) -> bool {
        self.answered_at.lock().is_some_and(|at| at.elapsed() <= SILENCE_MAX)
    }
}

/// The clocks of all partitions. A front has one set.
#[derive(Debug)]
pub(crate) struct Uptimes {
    pub(crate) contact: Arc<Contact>,
    probed: Mutex<Probed>,
}

#[derive(Debug, Default)]
struct Probed {
    uptimes: BTreeMap<PartitionId, Arc<Uptime>>,
    tasks: JoinSet<()>,
}

impl Uptimes {
    pub(crate) fn new() -> Uptimes {
        let contact = Contact { answered_at: Mutex::new(None), lapses: AtomicU64::new(0) };
        Uptimes { contact: contact.into(), probed: Mutex::default() }
    }

    pub(super) fn of(&self, log: &Log) -> Arc<Uptime> {
        let mut probed = self.probed.lock();
        let Probed { uptimes, tasks } = &mut *probed;
        let new = || {
            let count = Count { counted: Duration::ZERO, since: Instant::now(), counts_up_to: Duration::ZERO };
            let uptime = Uptime {
                count: count.into(),
                users: watch::Sender::new(()),
                wanted: Default::default(),
                contact: self.contact.clone(),
            };
            let uptime = Arc::new(uptime);
            tasks.spawn(uptime.clone().keep_probing(log.clone()));
            uptime
        };
        uptimes.entry(log.partition()).or_insert_with(new).clone()
    }
}

#[derive(Debug)]
pub(super) struct Uptime {
    count: Mutex<Count>,
    /// It has a receiver for each namespace that needs the clock.
    users: watch::Sender<()>,
    wanted: tokio::sync::Notify,
    contact: Arc<Contact>,
}

/// The clock runs while one of these exists.
pub(super) type Running = watch::Receiver<()>;

#[derive(Debug)]
struct Count {
    counted: Duration,
    since: Instant,
    counts_up_to: Duration,
}

impl Count {
    fn now(&self) -> Duration {
        self.counted + self.since.elapsed().min(self.counts_up_to)
    }

    /// Begins a new period, of which at most `counts_up_to` counts.
    fn begin_period(&mut self, counts_up_to: Duration) {
        *self = Count { counted: self.now(), since: Instant::now(), counts_up_to };
    }
}

impl Uptime {
    pub(super) fn now_ms(&self) -> i64 {
        self.count.lock().now().as_millis() as i64
    }

    /// A counter that grows whenever this front may have counted less time than another one.
    pub(super) fn lapses(&self) -> u64 {
        self.contact.lapses.load(Relaxed)
    }

    pub(super) fn run(&self) -> Running {
        let running = self.users.subscribe();
        self.wanted.notify_one();
        running
    }

    async fn keep_probing(self: Arc<Self>, log: Log) {
        let mut is_up = true;
        loop {
            while self.users.receiver_count() == 0 {
                self.wanted.notified().await;
            }
            self.count.lock().begin_period(if is_up { COUNTED_WAIT } else { Duration::ZERO });
            is_up = self.contact.probe(async { log.check_writable().await.is_ok() }).await;
            self.count.lock().begin_period(if is_up { COUNTED_PAUSE } else { Duration::ZERO });
            sleep(PROBE_PAUSE).await;
        }
    }
}
