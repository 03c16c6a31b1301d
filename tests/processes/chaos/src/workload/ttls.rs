//! Clients write keys with TTLs, and read them before, around and long after their end.

use super::contract::read_all;
use super::request_outcome::RequestOutcome;
use super::timed_request::timed;
use super::{SharedLoad, Workload, WorkloadClient};
use crate::error::Error;
use crate::waits::Needs;
use check::report::WorkloadResult;
use check::ttls::{ExpiringKey, Read};
use client::{Client, PutOutcome};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use types::Condition;

const SHORT_TTL: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(3));
/// Such keys live through several faults, and a clock that is an hour ahead would end them.
const LONG_TTL: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(600));
/// Most reads go to this many of the newest keys.
const RECENT: usize = 128;
/// A node with a wrong clock learns the time from others, which is only as exact as their answers are fast.
const TOLERANCE: Duration = Duration::from_millis(500);

struct TtlWorkload {
    prefix: String,
    keys: Mutex<Vec<ExpiringKey>>,
    load: OnceLock<Arc<SharedLoad>>,
}

pub(super) fn make(prefix: &str) -> Arc<dyn Workload> {
    Arc::new(TtlWorkload { prefix: prefix.to_owned(), keys: Mutex::default(), load: OnceLock::new() })
}

impl Workload for TtlWorkload {
    fn client(self: Arc<Self>, mut worker: WorkloadClient) -> BoxFuture<'static, ()> {
        self.load.get_or_init(|| worker.load.clone());
        Box::pin(async move {
            let mut written = 0;
            while worker.next().await {
                let count = self.keys.lock().len();
                if count == 0 || worker.random.percent(10) {
                    written += 1;
                    self.write(&mut worker, written).await;
                } else {
                    let among = if worker.random.percent(80) { count.min(RECENT) } else { count };
                    let which = count - 1 - worker.random.below(among);
                    self.read(&worker, which).await;
                }
            }
        })
    }

    fn read_back<'a>(&'a self, client: &'a Client) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let Some(load) = self.load.get() else { return Ok(()) };
            let (names, called_us) = (self.keys.lock().iter().map(name).collect(), load.now_us());
            let found = read_all(client, names).await?;
            let during = called_us..load.now_us();
            for (key, found) in self.keys.lock().iter_mut().zip(found) {
                key.reads.push(Read { during: during.clone(), found: found.is_some() });
            }
            Ok(())
        })
    }

    fn verdict(&self, name: &str) -> WorkloadResult {
        let keys = self.keys.lock();
        let wrong = self.load.get().map(|load| load.all_clocks_wrong().clone()).unwrap_or_default();
        let operations = keys.iter().map(|key| 1 + key.reads.len() as u64).sum();
        WorkloadResult::judged(name, operations, &check::ttls::check(&keys, &wrong, TOLERANCE.as_micros() as u64))
    }

    fn effects(&self) -> usize {
        self.keys.lock().len()
    }
}

impl TtlWorkload {
    /// A write with an unknown outcome may begin its TTL at any time, so its key is never read.
    async fn write(&self, worker: &mut WorkloadClient, number: u64) {
        let key = format!("{}ttl-{}-{number}", self.prefix, worker.number);
        let (least, most) = if worker.random.percent(75) { SHORT_TTL } else { LONG_TTL };
        let ttl = worker.random.between(least, most);
        let needs = Needs { agreed_time: true, ..worker.needs(&[&key]) };
        let put =
            timed(worker, needs, worker.client.put_with_ttl(key.clone(), "alive", ttl, Condition::None, None)).await;
        if let RequestOutcome::Done(PutOutcome::Done(_)) = put.outcome {
            let (ttl_us, written) = (ttl.as_micros() as u64, put.called_us..put.answered_us);
            self.keys.lock().push(ExpiringKey {
                client: worker.number,
                key: key.into(),
                ttl_us,
                written,
                reads: Vec::new(),
            });
        }
    }

    async fn read(&self, worker: &WorkloadClient, which: usize) {
        let key = name(&self.keys.lock()[which]);
        let needs = Needs { agreed_time: true, ..worker.needs(&[&key]) };
        let read = timed(worker, needs, worker.client.get(key)).await;
        if let RequestOutcome::Done(found) = read.outcome {
            self.keys.lock()[which]
                .reads
                .push(Read { during: read.called_us..read.answered_us, found: found.is_some() });
        }
    }
}

fn name(key: &ExpiringKey) -> String {
    String::from_utf8_lossy(&key.key).into_owned()
}
