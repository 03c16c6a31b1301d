//! One client of a workload, and what all clients share.

use super::request_outcome::RequestOutcome;
use crate::load_meter::{CompletedRequest, LoadMeter, RequestEnd};
use crate::random::Random;
use crate::waits::{LONG_WAIT, LongWait, Needs, Subject};
use check::ttls::AllClocksWrong;
use client::{Client, Connector, Coordination};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use types::PartitionId;

/// What a client of a workload works with.
#[derive(Clone)]
pub(crate) struct WorkloadClient {
    pub(crate) client: Client,
    /// Opens connections with the credentials of `client`, which keeps them valid.
    pub(crate) connector: Connector,
    pub(crate) viewleaders: Vec<String>,
    /// For files. It is removed with the cluster, also after Ctrl-C.
    pub(crate) directory: PathBuf,
    pub(crate) coordination: Coordination,
    /// The index of the workload in the list of this run.
    pub(crate) workload: usize,
    pub(crate) workload_name: &'static str,
    /// The host of the only storage node that the client talks to, if there is one.
    pub(crate) through: Option<String>,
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
    long_waits: Mutex<Vec<LongWait>>,
    /// For each workload, when its requests have succeeded.
    successes: Mutex<Vec<Vec<Instant>>>,
}

/// How other clients can delay a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Competition {
    None,
    /// It starts over whenever another client of the workload changes one of its keys.
    ForKeys,
    /// It has to queue, so its latency says nothing about the servers, and its wait needs no cause.
    InLine,
}

/// The pause between two operations. Without it, checking the histories would take longer than the run.
const REST: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(10));

impl SharedLoad {
    pub(crate) fn new(began: Instant, workloads: usize) -> SharedLoad {
        SharedLoad {
            began,
            meter: LoadMeter::new(began, workloads),
            stopped: AtomicBool::new(false),
            all_clocks_wrong: Mutex::default(),
            long_waits: Mutex::default(),
            successes: Mutex::new(vec![Vec::new(); workloads]),
        }
    }

    /// The times in which no server could know the right time.
    pub(crate) fn all_clocks_wrong(&self) -> MutexGuard<'_, Vec<AllClocksWrong>> {
        self.all_clocks_wrong.lock()
    }

    pub(crate) fn long_waits(&self) -> MutexGuard<'_, Vec<LongWait>> {
        self.long_waits.lock()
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

    pub(crate) fn partitions_of(&self, keys: &[impl AsRef<[u8]>]) -> BTreeSet<PartitionId> {
        let view = self.client.view();
        keys.iter().map(|key| view.partition_of(key.as_ref())).collect()
    }

    /// What a request of this client for these keys needs.
    pub(crate) fn needs(&self, keys: &[impl AsRef<[u8]>]) -> Needs {
        Needs { partitions: self.partitions_of(keys), node: self.through.clone(), ..Needs::default() }
    }

    /// Counts an answer.
    pub(crate) fn count<T>(&self, outcome: &RequestOutcome<T>, called_us: u64, needs: Needs, competition: Competition) {
        // The latency at a front says little about the servers, because the harness pauses it.
        let in_line = competition == Competition::InLine || needs.front.is_some();
        let ended = match outcome {
            RequestOutcome::Done(_) => RequestEnd::Done,
            RequestOutcome::NotDone => RequestEnd::NotDone,
            RequestOutcome::Unknown => RequestEnd::Unknown,
        };
        let called = Duration::from_micros(called_us);
        self.load.meter.record(CompletedRequest { workload: self.workload, called, ended, in_line });
        let began = self.load.began + called;
        let successes = &mut self.load.successes.lock()[self.workload];
        if competition != Competition::InLine && began.elapsed() > LONG_WAIT {
            let meanwhile = &successes[successes.partition_point(|time| *time < began)..];
            let overtaken = if competition == Competition::ForKeys { meanwhile.to_vec() } else { Vec::new() };
            let subject = Subject::Workload { name: self.workload_name, needs, overtaken };
            self.load.long_waits().push(LongWait { subject, began, ended: Instant::now() });
        }
        if ended == RequestEnd::Done {
            successes.push(Instant::now());
        }
    }
}
