//! Waits until a new cluster can serve requests.

use super::cluster_file::{ClusterFile, Process, Role};
use crate::connection::client_errors::to_failure;
use client::{Client, ClusterStatus, Connector, Error, Leaders, Options};
use daemon::Failure;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use types::ErrorCode;

const POLL_INTERVAL: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_secs(2);
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How many keys are read in the end. They are spread over most of the nodes.
const TEST_READS: usize = 16;

/// With `has_preferred_node`, also waits until the primaries have moved there.
pub(super) async fn wait_until_ready(
    cluster: &ClusterFile,
    connector: &Connector,
    has_preferred_node: bool,
) -> Result<Client, Failure> {
    let mut obstacle = "no viewleader has answered".to_owned();
    let ready = become_ready(cluster, connector, has_preferred_node, &mut obstacle);
    let ready = tokio::time::timeout(READY_TIMEOUT, ready).await;
    ready.map_err(|_| {
        let seconds = READY_TIMEOUT.as_secs();
        Failure::unavailable(format!(
            "the cluster is not ready after {seconds} s: {obstacle}; check that the machine is not overloaded, or use \
             --data-dir and see the logs there"
        ))
    })?
}

/// Keeps `obstacle` up to date with what it waits for.
async fn become_ready(
    cluster: &ClusterFile,
    connector: &Connector,
    has_preferred_node: bool,
    obstacle: &mut String,
) -> Result<Client, Failure> {
    let leaders = Leaders::through(connector.clone(), &cluster.leaders()).map_err(to_failure)?;
    loop {
        let asked = Instant::now();
        let Some(found) = find_obstacle(&leaders, has_preferred_node).await else { break };
        *obstacle = found;
        tokio::time::sleep(pause_after(asked.elapsed())).await;
    }
    *obstacle = "all partitions were served, but reads get no answer".to_owned();
    let options = Options { timeout: READY_TIMEOUT };
    let client = Client::connect_through(leaders, options).await.map_err(to_failure)?;
    for number in 0..TEST_READS {
        match client.get(format!("probe-{number}")).await {
            // A playground that was stopped and started again may have users. It serves them.
            Err(Error::NotDone { code: ErrorCode::Refused, .. }) => break,
            found => drop(found.map_err(to_failure)?),
        }
    }
    for front in cluster.of(Role::Etcd) {
        *obstacle = format!("the etcd front at {} has not loaded its namespace", front.http);
        while !is_loaded(front).await.unwrap_or(false) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(client)
}

/// For a status, the leader asks every server. On a slow machine, one status after the other would keep it from sending heartbeats.
fn pause_after(answer_took: Duration) -> Duration {
    (answer_took * 4).clamp(POLL_INTERVAL, PAUSE_MAX)
}

/// `None` if the viewleaders report that the cluster is ready.
async fn find_obstacle(leaders: &Leaders, has_preferred_node: bool) -> Option<String> {
    let obstacle = leaders.status().await.map_or_else(|error| Some(error.to_string()), |status| obstacle_in(&status));
    if obstacle.is_none() && has_preferred_node && leaders.moves(None).await.is_ok_and(|moves| moves.handovers > 0) {
        return Some("the primaries are still moving to the preferred node".to_owned());
    }
    obstacle
}

fn obstacle_in(status: &ClusterStatus) -> Option<String> {
    let alive = status.nodes.iter().filter(|node| node.info.alive).count();
    let nodes =
        format!("{alive} of {} storage nodes are alive", status.nodes.len().max(status.expected_nodes as usize));
    if !status.has_map {
        return Some(format!("the partitions are not assigned, and {nodes}"));
    }
    let unserved = status.not_serving.iter().chain(&status.without_quorum).collect::<BTreeSet<_>>().len();
    (unserved > 0).then(|| format!("{unserved} of {} partitions are not served, and {nodes}", status.partition_count))
}

/// A damaged namespace counts, too: its clients hear why it isn't served.
async fn is_loaded(front: &Process) -> std::io::Result<bool> {
    let (mut socket, mut answer) = (tokio::net::TcpStream::connect(&front.http).await?, String::new());
    // The namespace of a tenant is loaded when its first client comes.
    if front.serves_only_tenants() {
        return Ok(true);
    }
    socket.write_all(b"GET /health?serializable=true HTTP/1.0\r\n\r\n").await?;
    socket.read_to_string(&mut answer).await.map(|_| answer.starts_with("HTTP/1.0 200"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{ClusterId, Epoch, PartitionId};

    /// Guards against a playground whose questions overload the cluster that it waits for.
    #[test]
    fn a_slow_cluster_is_asked_less_often() {
        let pause_ms = |took_ms| pause_after(Duration::from_millis(took_ms)).as_millis();
        assert_eq!([1, 100, 5_000].map(pause_ms), [25, 400, 2_000]);
    }

    /// Guards against a playground that gives up without saying what it has waited for.
    #[test]
    fn the_obstacle_is_named() {
        let obstacle = |has_map, not_serving: &[PartitionId], without_quorum: &[PartitionId]| {
            obstacle_in(&ClusterStatus {
                cluster: ClusterId(1),
                epoch: Epoch(1),
                partition_count: 16,
                replication: 3,
                expected_nodes: 4,
                has_map,
                without_quorum: without_quorum.to_vec(),
                not_serving: not_serving.to_vec(),
                ..ClusterStatus::default()
            })
        };
        let both = [PartitionId(1), PartitionId(2)];
        let nodes = "0 of 4 storage nodes are alive";
        assert_eq!(obstacle(false, &[], &[]), Some(format!("the partitions are not assigned, and {nodes}")));
        assert_eq!(obstacle(true, &both[..1], &both), Some(format!("2 of 16 partitions are not served, and {nodes}")));
        assert_eq!(obstacle(true, &[], &[]), None);
    }
}
