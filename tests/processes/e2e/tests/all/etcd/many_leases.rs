//! A client that sends each renewal in an HTTP/2 frame of its own, as etcd's client for Go does.

use super::support::*;
use anyhow::{Context, Result, ensure};
use bytes::{Buf, Bytes};
use e2e::Role;
use e2e::playground::signal;
use etcd_front::api::LeaseGrantRequest;
use std::time::Duration;
use tokio::net::TcpStream;

/// Guards against a connection that is closed because renewals pile up while a commit runs.
#[tokio::test]
#[ignore = "slow"]
async fn renewals_can_wait_for_a_stalled_store() -> Result<()> {
    const RENEWALS: usize = 10_000;
    /// The message for lease 1.
    const RENEWAL: &[u8] = &[0, 0, 0, 0, 2, 8, 1];
    let playground = small_playground(&[])?;
    let ([front, _], node) = (fronts(&playground)?, playground.of(Role::Storaged)?.remove(0));
    front.leases().lease_grant(LeaseGrantRequest { id: 1, ttl: 100 }).await?;
    let (client, connection) = h2::client::Builder::new()
        .data_frame_budget(usize::MAX)
        .handshake(TcpStream::connect(&front.address).await?)
        .await?;
    tokio::spawn(connection);
    let request = http::Request::post("http://front/etcdserverpb.Lease/LeaseKeepAlive");
    let request = request.header("content-type", "application/grpc").body(())?;
    let (response, mut renewals) = client.ready().await?.send_request(request, false)?;

    signal(node.pid, "STOP")?;
    let sent =
        (1..=RENEWALS).try_for_each(|number| renewals.send_data(Bytes::from_static(RENEWAL), number == RENEWALS));
    tokio::time::sleep(Duration::from_millis(500)).await;
    signal(node.pid, "CONT")?;
    sent?;

    let (mut body, mut received) = (response.await?.into_body(), Vec::new());
    while let Some(data) = body.data().await.transpose()? {
        body.flow_control().release_capacity(data.len())?;
        received.extend_from_slice(&data);
    }
    ensure!(body.trailers().await?.context("no trailers")?["grpc-status"] == "0");
    let (mut rest, mut answers) = (&received[..], 0);
    while rest.has_remaining() {
        let (_is_compressed, length) = (rest.get_u8(), rest.get_u32());
        // An answer ends with the TTL.
        answers += usize::from(rest.copy_to_bytes(length as usize).ends_with(&[100]));
    }
    ensure!(answers == RENEWALS, "{answers} answers");
    Ok(())
}
