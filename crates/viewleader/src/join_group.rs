//! Joining a running group (`--join`).
//!
//! A new data directory asks the members in `--join` to admit it. Any member forwards the request to the leader. The
//! request can be repeated until the answer arrives: the leader gives a directory the same member ID each time.

use crate::identity::{Candidate, Identity};
use crate::{Config, Error, Network};
use futures::future::join_all;
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tonic::Request;
use types::{ClusterId, ErrorCode, ProtocolLevel};
use wire::convert::cluster_from_wire;
use wire::foreign_servers::{self, Majority};
use wire::timing::JOIN_ANSWER_MAX;
use wire::v1;
use wire::v1::leaders_client::LeadersClient;

const ROUND_PAUSE: Duration = Duration::from_millis(200);
/// How many rounds pass between two warnings in the log.
const ROUNDS_PER_WARNING: u32 = 25;
/// How long a member may take to say which cluster it belongs to.
const CLUSTER_ANSWER_MAX: Duration = Duration::from_millis(500);
const CLUSTER_CHECK_PAUSE: Duration = Duration::from_secs(1);

/// Why a member did not admit the directory.
enum NotAdmitted {
    /// The request should be repeated.
    Retryable(String),
    Permanent(Error),
}

/// Asks until the group has admitted the directory. `level` is the protocol level that this member announces.
///
/// # Errors
/// [`Error::JoinRefused`] with the leader's reason; [`Error::Daemon`] if the new identity can't be written.
pub(crate) async fn admitted(
    candidate: Candidate,
    level: ProtocolLevel,
    config: &Config,
    network: &dyn Network,
) -> Result<Identity, Error> {
    let request = v1::JoinRequest {
        directory: candidate.directory_id(),
        address: config.advertise.clone(),
        protocol_level: level.0,
    };
    for round in 0u32.. {
        // P39 (an address is no identity).
        let cluster = match foreign_servers::majority(others(config).map(|address| cluster_of(network, address))).await
        {
            Majority::Of(cluster) => cluster,
            Majority::Unknown => ClusterId::NONE,
            Majority::Split => {
                if round % ROUNDS_PER_WARNING == 0 {
                    tracing::warn!("the addresses in --join belong to different clusters; waiting for a majority");
                }
                sleep(ROUND_PAUSE).await;
                continue;
            }
        };
        for address in others(config) {
            match ask(network, address, foreign_servers::for_cluster(cluster, Request::new(request.clone()))).await {
                Ok(reply) => {
                    let malformed = |error: wire::Malformed| {
                        Error::JoinRefused(format!("{address} sent an invalid answer: {error}"))
                    };
                    let cluster = cluster_from_wire(&reply.cluster).map_err(malformed)?;
                    let members = reply.members.into_iter().map(|member| (member.id, member.address)).collect();
                    tracing::info!(member = reply.member, %cluster, by = address, "admitted to the group");
                    return candidate.admitted(reply.member, cluster, members);
                }
                Err(NotAdmitted::Permanent(error)) => return Err(error),
                Err(NotAdmitted::Retryable(why)) if round % ROUNDS_PER_WARNING == 0 => {
                    tracing::warn!(address, why, "not admitted to the group yet; trying again");
                }
                Err(NotAdmitted::Retryable(why)) => tracing::debug!(address, why, "not admitted to the group yet"),
            }
        }
        sleep(ROUND_PAUSE).await;
    }
    Err(Error::JoinRefused("no member has answered for a very long time".into()))
}

/// The addresses in `--join`, without this member's own.
fn others(config: &Config) -> impl Iterator<Item = &str> {
    config.join.iter().map(String::as_str).filter(|address| *address != config.advertise)
}

async fn ask(
    network: &dyn Network,
    address: &str,
    request: Request<v1::JoinRequest>,
) -> Result<v1::JoinReply, NotAdmitted> {
    let channel = network.channel(address).map_err(NotAdmitted::Retryable)?;
    let answer = timeout(JOIN_ANSWER_MAX, LeadersClient::new(channel).join(request)).await;
    let answer = answer.map_err(|_| NotAdmitted::Retryable("it does not answer".into()))?;
    let reply = match answer {
        Ok(reply) => reply.into_inner(),
        Err(status) if status.code() == tonic::Code::Unimplemented => {
            let why = format!("{address} is not a viewleader; check --join");
            return Err(NotAdmitted::Permanent(Error::JoinRefused(why)));
        }
        Err(status) => return Err(NotAdmitted::Retryable(wire::connection::status_text(&status))),
    };
    let Some(error) = &reply.error else {
        let is_complete = reply.member != 0 && !reply.cluster.is_empty();
        let incomplete = || NotAdmitted::Retryable("its answer lacks the member ID or the cluster ID".into());
        return if is_complete { Ok(reply) } else { Err(incomplete()) };
    };
    match ErrorCode::from_number(error.code) {
        ErrorCode::Refused | ErrorCode::Invalid => {
            Err(NotAdmitted::Permanent(Error::JoinRefused(error.message.clone())))
        }
        _ => Err(NotAdmitted::Retryable(error.message.clone())),
    }
}

/// Checks that `--join` doesn't name another cluster than that of this member's directory. Returns false if that is not
/// known yet, because the members don't answer. A restarting member does not wait for them.
///
/// # Errors
/// [`Error::OtherGroup`].
pub(crate) async fn is_same_group(identity: &Identity, config: &Config, network: &dyn Network) -> Result<bool, Error> {
    let ours = identity.cluster();
    if ours == ClusterId::NONE {
        return Ok(false);
    }
    let asked = join_all(others(config).map(|address| async move { (address, cluster_of(network, address).await) }));
    let answers = asked.await.into_iter().filter_map(|(address, theirs)| Some((address, theirs?)));
    let (same, mut foreign): (Vec<_>, Vec<_>) = answers.partition(|(_, theirs)| *theirs == ours);
    // P39 (an address is no identity): a foreign server that has got a member's address doesn't make the setting wrong.
    let members = identity.members();
    foreign.retain(|(address, theirs)| *theirs != ClusterId::NONE && !members.values().any(|known| known == address));
    match foreign[..] {
        [(address, theirs), ..] if foreign.len() > others(config).count() / 2 => {
            Err(Error::OtherGroup { path: config.data_dir.clone(), ours, address: address.to_owned(), theirs })
        }
        _ => Ok(!same.is_empty()),
    }
}

/// Repeats [`is_same_group`] until the answer is known.
///
/// # Errors
/// Like [`is_same_group`].
pub(crate) async fn check_same_group(identity: &Identity, config: &Config, network: &dyn Network) -> Result<(), Error> {
    while others(config).next().is_some() && !is_same_group(identity, config, network).await? {
        sleep(CLUSTER_CHECK_PAUSE).await;
    }
    Ok(())
}

async fn cluster_of(network: &dyn Network, address: &str) -> Option<ClusterId> {
    let request = v1::GetViewRequest { have_epoch: u64::MAX, linearizable: false };
    let mut client = LeadersClient::new(network.channel(address).ok()?);
    let reply = timeout(CLUSTER_ANSWER_MAX, client.get_view(request)).await.ok()?.ok()?;
    cluster_from_wire(&reply.get_ref().cluster).ok()
}
