//! Waits until a new cluster can serve requests.

use super::cluster_file::{ClusterFile, Role};
use crate::connection::client_errors::to_failure;
use client::{Client, Connector, Error, Leaders, Options};
use daemon::Failure;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use types::ErrorCode;

const POLL_INTERVAL: Duration = Duration::from_millis(25);
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How many keys are read in the end. They are spread over most of the nodes.
const TEST_READS: usize = 16;

/// With `has_preferred_node`, also waits until the primaries have moved there.
pub(super) async fn wait_until_ready(
    cluster: &ClusterFile,
    connector: &Connector,
    has_preferred_node: bool,
) -> Result<Client, Failure> {
    let too_late = |_| {
        let seconds = READY_TIMEOUT.as_secs();
        Failure::unavailable(format!(
            "the cluster is not ready after {seconds} s; use --data-dir, and see the logs there"
        ))
    };
    tokio::time::timeout(READY_TIMEOUT, become_ready(cluster, connector, has_preferred_node)).await.map_err(too_late)?
}

async fn become_ready(
    cluster: &ClusterFile,
    connector: &Connector,
    has_preferred_node: bool,
) -> Result<Client, Failure> {
    let leaders = Leaders::through(connector.clone(), &cluster.leaders()).map_err(to_failure)?;
    loop {
        if let Ok(status) = leaders.status().await
            && status.has_map
            && status.not_serving.is_empty()
            && status.without_quorum.is_empty()
            && !(has_preferred_node && leaders.moves(None).await.is_ok_and(|moves| moves.handovers > 0))
        {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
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
        while !is_loaded(&front.http).await.unwrap_or(false) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(client)
}

/// A damaged namespace counts, too: its clients hear why it isn't served.
async fn is_loaded(address: &str) -> std::io::Result<bool> {
    let (mut socket, mut answer) = (tokio::net::TcpStream::connect(address).await?, String::new());
    socket.write_all(b"GET /health?serializable=true HTTP/1.0\r\n\r\n").await?;
    socket.read_to_string(&mut answer).await.map(|_| answer.starts_with("HTTP/1.0 200"))
}
