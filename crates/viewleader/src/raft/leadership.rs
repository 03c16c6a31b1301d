//! Who leads the group, as far as this member knows.
//!
//! P37 (sick servers): openraft waits for every write to the disk. While that hangs, it neither answers nor notices that the
//! others have elected a new leader. So its word is not enough: a member that is disabled, or hears a [`NewerLeader`], doesn't
//! lead. It then ends its sessions and streams, and sends nodes and clients on.

use super::group_types::{Membership, Raft};
use crate::identity::{Identity, MemberId};
use daemon::health::Health;
use openraft::ServerState;
use std::collections::BTreeMap;
use tokio::sync::watch;

/// After this time without answers from a majority, a leader counts as deposed, and storage nodes should look for
/// another one.
const QUORUM_SILENCE_MAX_MS: u64 = 2000;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Leadership {
    pub(crate) raft_term: u64,
    /// Whether this member leads and gets answers from a majority.
    pub(crate) leads: bool,
    pub(crate) leader_address: Option<String>,
}

/// The term and the sender of entries that openraft has not looked at in time. It is forgotten when openraft continues.
pub(super) type NewerLeader = watch::Sender<Option<(u64, MemberId)>>;

/// Keeps the leadership up to date until openraft stops.
pub(super) fn follow(
    raft: &Raft,
    identity: Identity,
    health: Health,
    newer: NewerLeader,
) -> watch::Receiver<Leadership> {
    let (publish, leadership) = watch::channel(Leadership::default());
    let (mut metrics, mut heard) = (raft.metrics(), newer.subscribe());
    tokio::spawn(async move {
        loop {
            let health_changed = health.changed();
            let now = {
                let metrics = metrics.borrow_and_update();
                let has_quorum = metrics.millis_since_quorum_ack.is_none_or(|silence| silence < QUORUM_SILENCE_MAX_MS);
                let newer = heard.borrow_and_update().filter(|(term, _)| *term > metrics.current_term);
                let works = health.disabling().is_none();
                let known = addresses(&metrics.membership_config, &identity);
                let address =
                    |leader: MemberId| known.get(&leader).cloned().or_else(|| identity.members().remove(&leader));
                Leadership {
                    raft_term: metrics.current_term,
                    leads: metrics.state == ServerState::Leader && has_quorum && works && newer.is_none(),
                    leader_address: newer
                        .map(|(_, leader)| leader)
                        .or(metrics.current_leader.filter(|_| works))
                        .and_then(address),
                }
            };
            publish.send_if_modified(|before| std::mem::replace(before, now) != *before);
            tokio::select! {
                changed = metrics.changed() => match changed {
                    Ok(()) => drop(newer.send_replace(None)),
                    Err(_) => return,
                },
                _ = heard.changed() => {}
                () = health_changed => {}
            }
        }
    });
    leadership
}

pub(super) fn addresses(membership: &Membership, identity: &Identity) -> BTreeMap<MemberId, String> {
    membership.nodes().map(|(id, node)| (*id, identity.moved_to(*id).unwrap_or_else(|| node.address.clone()))).collect()
}
