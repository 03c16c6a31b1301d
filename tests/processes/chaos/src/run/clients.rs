//! The clients of a run.

use super::plan::{CLIENT_TIMEOUT, DRAWS_LOAD};
use crate::cluster::ClusterAccess;
use crate::error::Error;
use crate::progress_display::ProgressDisplay;
use crate::random::Random;
use crate::workload::{SharedLoad, WORKLOADS, Workload, WorkloadClient};
use client::{Client, Coordination, Options, ScanOptions};
use futures::stream::{self, TryStreamExt};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use types::Condition;

const DELETE_AT_A_TIME: usize = 32;

pub(super) struct LoadClients {
    pub(super) load: Arc<SharedLoad>,
    tasks: JoinSet<()>,
}

impl LoadClients {
    /// Starts `count` clients for each workload. They keep their files in `directory`.
    pub(super) async fn start(
        access: &ClusterAccess,
        directory: &Path,
        workloads: &[(usize, Arc<dyn Workload>)],
        count: u8,
        seed: u64,
        display: &ProgressDisplay,
    ) -> Result<LoadClients, Error> {
        let mut connected = Vec::new();
        for _ in 0..count {
            let leaders = access.leaders()?;
            let client = Client::connect_through(leaders.clone(), Options { timeout: CLIENT_TIMEOUT }).await?;
            connected.push((client, leaders.connector(), Coordination::through(leaders, CLIENT_TIMEOUT)?));
        }
        let load = Arc::new(SharedLoad::new(Instant::now(), workloads.len()));
        let mut tasks = JoinSet::new();
        let mut random = Random::part(seed, DRAWS_LOAD);
        for (index, (which, workload)) in workloads.iter().enumerate() {
            for ((client, connector, coordination), number) in connected.iter().zip(0..) {
                tasks.spawn(workload.clone().client(WorkloadClient {
                    client: client.clone(),
                    connector: connector.clone(),
                    viewleaders: access.viewleaders.clone(),
                    directory: directory.to_owned(),
                    coordination: coordination.clone(),
                    workload: index,
                    workload_name: WORKLOADS[*which].0,
                    through: None,
                    number,
                    random: Random::new(random.next()),
                    load: load.clone(),
                }));
            }
        }
        display.say(&format!("{} clients started", tasks.len()));
        Ok(LoadClients { load, tasks })
    }

    /// Lets all clients finish their current operation.
    pub(super) async fn stop(mut self) -> Arc<SharedLoad> {
        self.load.stop();
        // A panic in a client ends the process.
        while self.tasks.join_next().await.is_some() {}
        self.load
    }

    /// Sleeps while the display is updated every second.
    pub(super) async fn sleep(&self, time: Duration, display: &ProgressDisplay) {
        let until = Instant::now() + time;
        watch(&self.load, display, tokio::time::sleep_until(until.into())).await;
    }
}

/// Waits for `something` while the display is updated every second.
pub(super) async fn watch<T>(load: &SharedLoad, display: &ProgressDisplay, something: impl Future<Output = T>) -> T {
    let mut something = std::pin::pin!(something);
    let mut seconds = tokio::time::interval(Duration::from_secs(1));
    loop {
        tokio::select! {
            done = &mut something => return done,
            _ = seconds.tick() => display.second(load.meter.last()),
        }
    }
}

/// Deletes everything that the run has written to an existing cluster.
pub(super) async fn delete_all(leaders: &[String], prefix: &str) -> Result<(), Error> {
    let client = &Client::connect(leaders, Options { timeout: CLIENT_TIMEOUT }).await?.loose();
    let scan = client.scan(ScanOptions { prefix: prefix.to_owned().into(), keys_only: true, ..ScanOptions::default() });
    let keys = stream::try_unfold(scan, |mut scan| async move {
        let next = scan.next().await?;
        Ok::<_, client::Error>(next.map(|item| (item.key, scan)))
    });
    let delete = |key| async move { client.delete(key, Condition::None).await.map(|_| ()) };
    keys.map_ok(delete).try_buffer_unordered(DELETE_AT_A_TIME).try_collect().await.map_err(Error::from)
}
