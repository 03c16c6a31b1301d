//! Two fronts, and connections to them.
//!
//! A front has no disk, so a thread with a runtime of its own does as well as a process. Dropping the runtime kills the front
//! wherever its tasks are, and blocking the thread pauses it.

use crate::history::History;
use crate::random::Random;
use crate::waits::{FrontState, Needs};
use crate::workload::WorkloadClient;
use crate::workload::request_outcome::RequestOutcome;
use crate::workload::timed_request::TimedRequest;
use crate::workload::workload_client::Competition;
use client::{Connector, Leaders};
use etcd_front::{Config, Front, Name, Port};
use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status};

const LIFE: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(20));
const PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(3));
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Each write without an answer makes the history harder to check.
const REST_AFTER_FAILURE: Duration = Duration::from_millis(200);
/// How many of the faults strike both fronts at once.
const JOINT_PERCENT: u64 = 25;

#[derive(Clone, Copy, Default)]
enum Fault {
    #[default]
    Kill,
    Pause(Duration),
}

#[derive(Default)]
struct Shared {
    ports: [AtomicU16; 2],
    /// The front has answered since its last fault. Only then may it fail again: a restart would hide that it hangs.
    has_answered: [AtomicBool; 2],
    /// What has happened to each front, for the causes of long waits.
    states: [Mutex<History<FrontState>>; 2],
    /// A fault of the other front that strikes this one, too.
    joint_faults: [watch::Sender<Fault>; 2],
    faults: AtomicUsize,
    is_stopped: AtomicBool,
}

impl Shared {
    fn states(&self, index: usize) -> MutexGuard<'_, History<FrontState>> {
        self.states[index].lock()
    }

    fn note(&self, index: usize, state: FrontState) {
        self.states(index).note(Instant::now(), state);
    }

    /// An answer ends a start only if the call began during that start. An older one may come from the killed front.
    fn note_answer(&self, index: usize, called: Instant) {
        self.has_answered[index].store(true, Relaxed);
        let (mut states, now) = (self.states(index), Instant::now());
        if matches!(states.during(called, now), [(_, FrontState::Starting)]) {
            states.note(now, FrontState::Serving);
        }
    }
}

fn namespace() -> Name {
    "chaos".parse().expect("it is a name")
}

pub(super) struct Fronts(Arc<Shared>);

impl Fronts {
    pub(super) fn start(worker: &mut WorkloadClient) -> Fronts {
        let shared = Arc::new(Shared::default());
        for index in 0..2 {
            shared.note(index, FrontState::Starting);
            let (shared, mut worker) =
                (shared.clone(), WorkloadClient { random: Random::new(worker.random.next()), ..worker.clone() });
            std::thread::spawn(move || {
                while !shared.is_stopped.load(Relaxed) {
                    let runtime =
                        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime starts");
                    runtime.block_on(async {
                        tokio::select! {
                            () = serve(&shared.ports[index], worker.connector.clone(), worker.viewleaders.clone()) => {}
                            () = disturb(&shared, index, &mut worker) => {}
                        }
                    });
                    shared.note(index, FrontState::Starting);
                    shared.ports[index].store(0, Relaxed);
                    shared.has_answered[index].store(false, Relaxed);
                    runtime.shutdown_background();
                }
            });
        }
        Fronts(shared)
    }

    pub(super) fn faults(&self) -> usize {
        self.0.faults.load(Relaxed)
    }

    pub(super) fn stop(&self) {
        self.0.is_stopped.store(true, Relaxed);
    }

    pub(super) async fn connect(&self, index: usize) -> Option<Channel> {
        let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{}", self.0.ports[index].load(Relaxed))).ok()?;
        endpoint.timeout(CALL_TIMEOUT).connect().await.ok()
    }
}

async fn serve(port: &AtomicU16, connector: Connector, viewleaders: Vec<String>) {
    let ports = vec![Port { namespace: namespace(), address: "127.0.0.1:0".to_owned() }];
    let config = Config {
        status_address: None,
        ports,
        tenants: None,
        metrics: None,
        advertise: Vec::new(),
        tls: tls::CertificateFiles::default(),
        is_insecure: false,
        memory_bytes: None,
    };
    let front = Front::bind(config).await.expect("a port is free");
    front.addresses().for_each(|address| port.store(address.port(), Relaxed));
    let leaders = Leaders::through(connector, &viewleaders).expect("other clients use these addresses");
    // Servers whose clocks are wrong may refuse its certificate. It then starts again, as under a supervisor.
    let _refused = front.serve(leaders, Box::pin(std::future::pending())).await;
    tokio::time::sleep(REST_AFTER_FAILURE).await;
}

/// Returns when the front is to be killed.
async fn disturb(shared: &Shared, index: usize, worker: &mut WorkloadClient) {
    let mut joint_faults = shared.joint_faults[index].subscribe();
    while !shared.is_stopped.load(Relaxed) {
        let life = worker.random.between(LIFE.0, LIFE.1);
        let is_joint = tokio::time::timeout(life, joint_faults.changed()).await.is_ok();
        if worker.load.has_ended() || !shared.has_answered[index].swap(false, Relaxed) {
            continue;
        }
        let fault = match worker.random.percent(50) {
            _ if is_joint => *joint_faults.borrow(),
            true => Fault::Kill,
            false => Fault::Pause(worker.random.between(PAUSE.0, PAUSE.1)),
        };
        if !is_joint && worker.random.percent(JOINT_PERCENT) {
            shared.joint_faults[1 - index].send_replace(fault);
        }
        shared.faults.fetch_add(1, Relaxed);
        match fault {
            Fault::Kill => return,
            Fault::Pause(pause) => {
                shared.note(index, FrontState::Paused);
                std::thread::sleep(pause);
                shared.note(index, FrontState::Serving);
            }
        }
    }
}

/// Sends each call to a random front.
pub(super) struct Caller<'a> {
    fronts: &'a Fronts,
    channels: [Option<Channel>; 2],
    pub(super) worker: WorkloadClient,
}

impl<'a> Caller<'a> {
    pub(super) fn new(fronts: &'a Fronts, worker: WorkloadClient) -> Caller<'a> {
        Caller { fronts, channels: [None, None], worker }
    }

    pub(super) async fn call<T, F>(&mut self, call: impl FnOnce(Channel) -> F) -> TimedRequest<T>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let (index, called_us) = (self.worker.random.below(2), self.worker.load.now_us());
        let called = Instant::now();
        if self.channels[index].is_none() {
            self.channels[index] = self.fronts.connect(index).await;
        }
        let outcome = match self.channels[index].clone() {
            Some(channel) => {
                call(channel).await.map_or(RequestOutcome::Unknown, |it| RequestOutcome::Done(it.into_inner()))
            }
            None => RequestOutcome::NotDone,
        };
        let answered_us = self.worker.load.now_us();
        let front = Some(self.fronts.0.states(index).since(called));
        // P36 (etcd namespaces): all keys of a namespace are in one partition, and each write gets its turn.
        let needs = Needs { front, ..self.worker.needs(&[namespace().prefix()]) };
        self.worker.count(&outcome, called_us, needs, Competition::None);
        if matches!(outcome, RequestOutcome::Done(_)) {
            self.fronts.0.note_answer(index, called);
        } else {
            self.channels[index] = None;
            tokio::time::sleep(REST_AFTER_FAILURE).await;
        }
        TimedRequest { called_us, answered_us, outcome }
    }
}
