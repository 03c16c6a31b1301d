//! The workloads: what clients do, and which answers are correct.
//!
//! The clients of a workload record every answer while faults are injected. After the cluster has recovered, the
//! workload reads the final state and checks its history. The outcome of an operation without an answer is *unknown*:
//! it may have taken effect, may still do so, or never will.
//!
//! To add a workload, write a file with a [`Workload`] and add it to `WORKLOADS`.

mod appends;
mod bank;
mod counters;
mod locks;
mod redis_commands;
mod registers;
mod sets;
mod timed_request;
mod ttls;
mod watches;

use crate::error::Error;
use crate::load_meter::{CompletedRequest, LoadMeter, RequestEnd};
use crate::random::Random;
use check::report::{Verdict, WorkloadResult};
use check::ttls::AllClocksWrong;
use client::{Client, Connector, Coordination};
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt, TryStreamExt};
pub(crate) use redis_commands::connect_redis;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use timed_request::RequestOutcome;

/// A kind of load together with its correctness check.
pub(crate) trait Workload: Send + Sync {
    /// Runs one client until the load ends.
    fn client(self: Arc<Self>, worker: WorkloadClient) -> BoxFuture<'static, ()>;

    /// Reads the final state, after all clients have finished.
    fn read_back<'a>(&'a self, client: &'a Client) -> BoxFuture<'a, Result<(), Error>>;

    /// Checks all recorded answers. This may take long and blocks.
    fn verdict(&self, name: &str) -> WorkloadResult;

    /// The number of successful changes. Without any, the workload has proved nothing.
    fn effects(&self) -> usize;
}

/// Creates a workload whose keys have this prefix.
type MakeWorkload = fn(prefix: &str) -> Arc<dyn Workload>;

/// All workloads with their names and descriptions.
pub(crate) const WORKLOADS: &[(&str, &str, MakeWorkload)] = &[
    ("registers", "read, write, delete and compare a few hot keys: each key is linearizable", registers::make),
    ("counters", "increment counters with compare-and-set: no increment is lost or applied twice", counters::make),
    ("sets", "add elements all over the key space: no acknowledged element is lost", sets::make),
    ("locks", "write under locks, sometimes with an expired lease: fencing tokens stop old holders", locks::make),
    ("watches", "write and watch a few keys: watchers receive every change once and in order", watches::make),
    ("bank", "transfer money in transactions: no money appears or disappears", bank::make),
    ("redis", "increment counters with a Redis client: no increment is lost or applied twice", redis_commands::make),
    ("appends", "append to lists with compare-and-set: strictly serializable", appends::make),
    ("bulk", "like counters, with values of 32 KiB: keeps the storage engines and the log busy", counters::make_bulk),
    ("ttls", "write keys with TTLs and read them: none ends early, is served late, or returns", ttls::make),
];

/// What a client of a workload works with.
#[derive(Clone)]
pub(crate) struct WorkloadClient {
    pub(crate) client: Client,
    /// Opens connections with the credentials of `client`, which keeps them valid.
    pub(crate) connector: Connector,
    pub(crate) coordination: Coordination,
    /// The index of the workload in the list of this run.
    pub(crate) workload: usize,
    /// Distinguishes the clients of a workload.
    pub(crate) number: u64,
    pub(crate) random: Random,
    pub(crate) load: Arc<SharedLoad>,
}

/// The state that all clients share.
#[derive(Debug)]
pub(crate) struct SharedLoad {
    pub(crate) began: Instant,
    pub(crate) meter: LoadMeter,
    stopped: AtomicBool,
    all_clocks_wrong: Mutex<Vec<AllClocksWrong>>,
}

/// The pause between two operations. Without it, checking the histories would take longer than the run.
const REST: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(10));
const READ_AT_A_TIME: usize = 128;

impl SharedLoad {
    pub(crate) fn new(began: Instant, workloads: usize) -> SharedLoad {
        SharedLoad {
            began,
            meter: LoadMeter::new(began, workloads),
            stopped: AtomicBool::new(false),
            all_clocks_wrong: Mutex::default(),
        }
    }

    /// The times in which no server could know the right time.
    pub(crate) fn all_clocks_wrong(&self) -> MutexGuard<'_, Vec<AllClocksWrong>> {
        self.all_clocks_wrong.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Tells the clients to finish their current operation.
    pub(crate) fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }

    pub(crate) fn now_us(&self) -> u64 {
        self.began.elapsed().as_micros() as u64
    }
}

impl WorkloadClient {
    /// Pauses briefly. Returns false when the load should end.
    pub(crate) async fn next(&mut self) -> bool {
        let rest = self.random.between(REST.0, REST.1);
        tokio::time::sleep(rest).await;
        !self.load.has_ended()
    }

    /// Counts an answer. `in_line` means that the client had to queue, so the latency says nothing about the servers.
    pub(crate) fn count<T>(&self, outcome: &RequestOutcome<T>, called_us: u64, in_line: bool) {
        let ended = match outcome {
            RequestOutcome::Done(_) => RequestEnd::Done,
            RequestOutcome::NotDone => RequestEnd::NotDone,
            RequestOutcome::Unknown => RequestEnd::Unknown,
        };
        let called = Duration::from_micros(called_us);
        self.load.meter.record(CompletedRequest { workload: self.workload, called, ended, in_line });
    }
}

/// The result of a workload whose final state is unknown.
fn never_read_back(name: &str, operations: usize) -> WorkloadResult {
    WorkloadResult {
        name: name.to_owned(),
        operations: operations as u64,
        verdict: Verdict::Undecided,
        sentence: "the final state could not be read".to_owned(),
        violation: None,
    }
}

/// Reads several keys and returns their values in the same order.
async fn read_all(client: &Client, keys: Vec<String>) -> Result<Vec<Option<client::Found>>, Error> {
    let read = |key: String| async move { client.get(key).await.map_err(Error::from) };
    stream::iter(keys).map(read).buffered(READ_AT_A_TIME).try_collect().await
}
