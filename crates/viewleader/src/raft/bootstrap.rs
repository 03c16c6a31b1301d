//! How a new group begins, and how a member with an empty directory finds out whether it may take part.
//!
//! All members of a new group are started with the same `--peers`. A member without a log asks all others who they are.
//! It may take part once a majority of the list, itself included, has answered and no member remembers another data
//! directory for it.
//!
//! If no member's log has begun yet, the running member with the lowest ID begins the group. Should two members do so at once,
//! their first entries name the same members, and the elected member keeps its own entry. A member with another list counts as
//! missing. Its process ends when it meets a group that has already begun.
//!
//! If a majority of the members loses its directories at the same time, the rest can't distinguish that from a new
//! group. Then a new cluster begins, with another cluster ID, and the storage nodes refuse it.
//!
//! A member that was admitted to a running group (`--join`) does none of this. It only waits for the leader.

use super::Group;
use super::member_list::MemberNode;
use super::messages::HelloReply;
use crate::Error;
use openraft::errors::{InitializeError, RaftError};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinSet;

const ROUND_PAUSE: Duration = Duration::from_millis(100);
const HELLO_TIMEOUT: Duration = Duration::from_millis(500);
const ROUNDS_PER_LOG_LINE: u32 = 50;

/// Returns once this member takes part in a group that has begun. A member with a certificate can begin a group only if it has
/// the authority. With only its host's certificate, it can't be a founder at all.
///
/// # Errors
/// [`Error::PeersDiffer`], [`Error::DirectoryReplaced`], [`Error::NoAuthority`] or [`Error::Raft`]. The process has to end.
pub(crate) async fn found_or_join(group: &Group, lacks_authority: bool) -> Result<(), Error> {
    let mut rounds = 0u32;
    while !is_initialized(group).await? {
        let peers = group.identity.founders().len();
        // The other founders answer only viewleaders, and without the authority this member can't get such a certificate.
        if peers > 0 && lacks_authority && matches!(group.network().identity(), Some(tls::Identity::Host(_))) {
            return Err(Error::NoAuthority);
        }
        let Answers { replies, missing } = ask_all(group).await?;
        let running = replies.len() + 1;
        // A member that was admitted later has no such list, and never begins a group.
        if peers > 0 && running > peers / 2 {
            group.may_vote.store(true, Ordering::Release);
            let own = group.identity.member();
            let has_begun = replies.values().any(|reply| reply.initialized);
            if !has_begun && replies.keys().all(|member| own < *member) {
                if lacks_authority {
                    return Err(Error::NoAuthority);
                }
                begin(group).await?;
                continue;
            }
        }
        if rounds.is_multiple_of(ROUNDS_PER_LOG_LINE) {
            match peers {
                0 => tracing::info!("admitted to the group; waiting for its leader"),
                _ => tracing::info!(
                    running,
                    peers,
                    missing = missing.join("; "),
                    "waiting for a majority of the viewleaders in --peers"
                ),
            }
        }
        rounds += 1;
        tokio::time::sleep(ROUND_PAUSE).await;
    }
    group.identity.set_begun()?;
    group.may_vote.store(true, Ordering::Release);
    Ok(())
}

async fn is_initialized(group: &Group) -> Result<bool, Error> {
    group.raft.is_initialized().await.map_err(|error| Error::Raft(error.to_string()))
}

async fn begin(group: &Group) -> Result<(), Error> {
    let members: BTreeMap<u64, MemberNode> =
        (1..).zip(group.identity.founders().iter().map(|address| MemberNode::founder(address))).collect();
    tracing::info!(members = members.len(), "beginning a new group of viewleaders");
    match group.raft.initialize(members).await {
        // Not allowed: another member has begun the group in the meantime.
        Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
        Err(error) => Err(Error::Raft(error.to_string())),
    }
}

/// What the other founders have answered.
struct Answers {
    /// The answers of those with the same list of peers.
    replies: BTreeMap<u64, HelloReply>,
    /// The address of each one that is silent or refuses, with the reason.
    missing: Vec<String>,
}

/// Asks all other founders who they are.
async fn ask_all(group: &Group) -> Result<Answers, Error> {
    let mut asking = JoinSet::new();
    for (member, address) in group.identity.other_founders() {
        let mut client = group.peer_clients.client(member, address);
        let address = address.to_owned();
        asking.spawn(async move { (member, address, client.hello(HELLO_TIMEOUT).await) });
    }
    let (mut replies, mut missing) = (BTreeMap::new(), Vec::new());
    for (member, address, reply) in asking.join_all().await {
        match reply {
            Ok((directory, reply)) => {
                check(group, &address, &reply)?;
                if reply.peers != group.identity.founders() {
                    continue;
                }
                group.identity.meet(member, directory)?;
                replies.insert(member, reply);
            }
            Err(error) => missing.push(format!("{address}: {error}")),
        }
    }
    Ok(Answers { replies, missing })
}

fn check(group: &Group, address: &str, reply: &HelloReply) -> Result<(), Error> {
    let identity = &group.identity;
    if reply.peers != identity.founders() {
        let differ = Error::PeersDiffer {
            peer: address.to_owned(),
            theirs: reply.peers.join(","),
            ours: identity.founders().join(","),
        };
        // If that member's group has begun, its list is the right one. Otherwise either list may be wrong: log it, and
        // wait.
        if reply.initialized {
            return Err(differ);
        }
        tracing::error!("{differ}");
        return Ok(());
    }
    if reply.met_you_as.is_some_and(|met| met != identity.directory_id()) {
        return Err(Error::DirectoryReplaced { member: identity.member(), reporter: address.to_owned() });
    }
    Ok(())
}
