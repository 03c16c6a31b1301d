//! P83 (protocol level): recognises servers before release 0.7, which this release doesn't work with.
//!
//! Their messages look like those of 0.7, which announces no level either. But every server since 0.7 has the call
//! `Relay/ClientTunnel`. A server that doesn't answer is never taken for an old one.

use crate::convert::cluster_from_wire;
use crate::v1::leaders_client::LeadersClient;
use crate::v1::relay_client::RelayClient;
use crate::v1::{GetViewRequest, TunnelPiece};
use futures::future::join_all;
use futures::stream;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Code;
use tonic::transport::Channel;
use types::ClusterId;

/// How every refusal of an old program ends.
pub const TOO_OLD: &str = "older than 0.7; upgrade it to 0.7 first";

/// How long [`check`] waits for each server.
const ANSWER_MAX: Duration = Duration::from_secs(3);

/// A server of the cluster runs a release before 0.7.
#[derive(Debug, thiserror::Error)]
#[error("the server at {address} is {TOO_OLD}, and only then start this version")]
pub struct OldServer {
    pub address: String,
}

/// Asks all `servers` at once. Each comes with its address.
///
/// # Errors
/// The first one that [is old](is_old).
pub async fn check(cluster: ClusterId, servers: Vec<(String, Channel)>) -> Result<(), OldServer> {
    let ask = |(address, channel)| async move {
        if is_old(channel, cluster, ANSWER_MAX).await { Err(OldServer { address }) } else { Ok(()) }
    };
    join_all(servers.into_iter().map(ask)).await.into_iter().collect()
}

/// Whether a server of `cluster`, or one that has joined no cluster yet, shows within `patience` that it is older than 0.7.
pub async fn is_old(channel: Channel, cluster: ClusterId, patience: Duration) -> bool {
    let asking = async { lacks_client_tunnels(channel.clone()).await && is_ours(channel, cluster).await };
    timeout(patience, asking).await.unwrap_or(false)
}

/// The call names no target, so a server that has the call refuses it, and opens nothing.
async fn lacks_client_tunnels(channel: Channel) -> bool {
    let answer = RelayClient::new(channel).client_tunnel(stream::empty::<TunnelPiece>()).await;
    answer.is_err_and(|status| status.code() == Code::Unimplemented)
}

/// P39 (an address is no identity): the address may have gone to another cluster, or to another kind of gRPC server.
async fn is_ours(channel: Channel, cluster: ClusterId) -> bool {
    let request = GetViewRequest { have_epoch: u64::MAX, linearizable: false };
    let Ok(reply) = LeadersClient::new(channel).get_view(request).await else { return false };
    cluster_from_wire(&reply.get_ref().cluster).is_ok_and(|theirs| theirs == cluster || theirs == ClusterId::NONE)
}
