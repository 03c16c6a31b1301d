//! Watches the cluster during a run.
//!
//! One client writes to each partition, and one asks the viewleaders for leases. Each repeats its request until it
//! succeeds. They don't wait for each other, so one long wait hides no other.

use super::explanation::explained;
use super::facts::{Facts, Server, Stall};
use super::long_wait::{LONG_WAIT, LongWait, Subject};
use crate::cluster::{ConditionLog, ServerRole, TestCluster};
use crate::error::Error;
use crate::recovery_probe::key_per_partition;
use check::report::Wait;
use client::{Client, Coordination, Leaders};
use parking_lot::Mutex;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio::time::sleep;
use types::limits::LEASE_TTL_MIN;
use types::{Condition, PartitionId};

/// The pause after a request that has succeeded. A wait may be measured shorter than it was by this much.
const REST: Duration = Duration::from_millis(250);
const POLL_INTERVAL: Duration = Duration::from_millis(25);
const STATUS_EVERY: Duration = Duration::from_secs(1);
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// This machine counts as stalled if a timer is this late, or an fsync takes this long.
const STALL_MIN: Duration = Duration::from_secs(1);

/// Stops watching when it is dropped.
#[derive(Debug)]
pub(crate) struct Observer {
    notes: Notes,
    conditions: Option<ConditionLog>,
    tasks: JoinSet<()>,
}

#[derive(Clone, Debug, Default)]
struct Notes(Arc<Mutex<(Facts, Vec<LongWait>)>>);

impl Notes {
    fn stall_since(&self, began: Instant, what: &'static str) {
        if began.elapsed() > STALL_MIN {
            self.0.lock().0.stalls.push(Stall { what, began, ended: Instant::now() });
        }
    }
}

impl Observer {
    /// `leaders` are those of `client`, and all keys get the prefix. Without a cluster of the harness's own, only the
    /// partitions are watched.
    pub(crate) fn start(
        client: &Client,
        leaders: &Leaders,
        cluster: Option<&TestCluster>,
        prefix: &str,
    ) -> Result<Observer, Error> {
        let (notes, mut tasks) = (Notes::default(), JoinSet::new());
        for (key, partition) in key_per_partition(&client.view(), &format!("{prefix}wait-")).into_iter().zip(0..) {
            let (client, subject) = (client.clone(), Subject::Partition(PartitionId(partition), key.clone()));
            let write = move || {
                let (client, key) = (client.clone(), key.clone());
                async move { client.put(key, "probe", Condition::None).await.is_ok() }
            };
            tasks.spawn(repeat(notes.clone(), subject, write));
        }
        tasks.spawn(watch_timers(notes.clone()));
        if let Some(cluster) = cluster {
            let servers = cluster.slots().iter().map(|slot| Server {
                name: slot.name.clone(),
                is_viewleader: slot.role == ServerRole::Viewleader,
                address: slot.address(),
                host: slot.http.ip().to_string(),
                log: slot.log.clone(),
            });
            notes.0.lock().0.servers = servers.collect();
            let coordination = Coordination::through(leaders.clone(), ANSWER_MAX)?;
            let grant = move || {
                let coordination = coordination.clone();
                // The lease expires by itself.
                async move { coordination.grant_without_renewal(LEASE_TTL_MIN).await.is_ok() }
            };
            tasks.spawn(repeat(notes.clone(), Subject::Viewleaders, grant));
            tasks.spawn(watch_views(notes.clone(), client.clone()));
            tasks.spawn(watch_status(notes.clone(), leaders.clone()));
            let directory = cluster.root.path();
            tasks.spawn(watch_disk(notes.clone(), tempfile::tempfile_in(directory).map_err(Error::file(directory))?));
        }
        Ok(Observer { notes, conditions: cluster.map(|cluster| cluster.conditions.clone()), tasks })
    }

    /// Ends the observation. Returns its long waits and those of the workloads, with times that count from `zero`.
    pub(crate) async fn finish(mut self, of_workloads: Vec<LongWait>, zero: Instant) -> Vec<Wait> {
        self.tasks.shutdown().await;
        let (mut facts, mut waits) = std::mem::take(&mut *self.notes.0.lock());
        facts.conditions = self.conditions.map(|conditions| conditions.history().clone()).unwrap_or_default();
        waits.extend(of_workloads);
        explained(waits, &facts, zero)
    }
}

/// Notes a long wait when it is dropped, so that a wait also counts if the run ends first.
struct Waiting<'a> {
    notes: &'a Notes,
    subject: &'a Subject,
    began: Instant,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if self.began.elapsed() > LONG_WAIT {
            let wait = LongWait { subject: self.subject.clone(), began: self.began, ended: Instant::now() };
            self.notes.0.lock().1.push(wait);
        }
    }
}

/// Makes a request again and again. `attempt` returns whether it has succeeded.
async fn repeat<F: Future<Output = bool>>(notes: Notes, subject: Subject, attempt: impl Fn() -> F) {
    loop {
        let waiting = Waiting { notes: &notes, subject: &subject, began: Instant::now() };
        while !attempt().await {
            sleep(POLL_INTERVAL).await;
        }
        drop(waiting);
        sleep(REST).await;
    }
}

async fn watch_views(notes: Notes, client: Client) {
    let mut noted = None;
    loop {
        let view = client.view();
        if noted.replace(view.epoch) != Some(view.epoch) {
            notes.0.lock().0.note_view(Instant::now(), &view);
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn watch_status(notes: Notes, leaders: Leaders) {
    loop {
        let status = tokio::time::timeout(ANSWER_MAX, leaders.status()).await.ok().and_then(Result::ok);
        {
            let (now, facts) = (Instant::now(), &mut notes.0.lock().0);
            let leader = status.iter().flat_map(|status| &status.members).find(|member| member.role == "leader");
            if let Some(slot) = leader.and_then(|leader| facts.slot_at(&leader.address)) {
                facts.leaders.note(now, slot);
            }
            let verdict = status.map(|status| status.verdict);
            facts
                .verdicts
                .note(now, verdict.map_or("no answer".to_owned(), |it| format!("{} {}", it.sentence, it.meaning)));
        }
        sleep(STATUS_EVERY).await;
    }
}

/// The harness runs the clients, and usually carries all traffic. While it stands still, they do too.
async fn watch_timers(notes: Notes) {
    loop {
        let due = Instant::now() + REST;
        sleep(REST).await;
        notes.stall_since(due, "this machine did not run the harness");
    }
}

/// All servers share the disk of this file.
async fn watch_disk(notes: Notes, file: File) {
    let file = Arc::new(file);
    loop {
        let (notes, file) = (notes.clone(), file.clone());
        let sync = move || {
            let began = Instant::now();
            // The servers report a disk that fails.
            let _synced = file.write_all_at(b"probe", 0).and_then(|()| file.sync_data());
            notes.stall_since(began, "this machine's disk did not complete an fsync");
        };
        // A panic ends the process.
        let _done = tokio::task::spawn_blocking(sync).await;
        sleep(REST).await;
    }
}
