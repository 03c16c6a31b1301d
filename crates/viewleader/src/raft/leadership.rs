//! Who leads the group, as far as this member knows.
//!
//! P37 (sick servers): openraft waits for the disk when it stores a vote or purges the log. While the disk hangs, openraft
//! neither answers nor notices that the others have elected a new leader. So openraft's state is not enough: a member that is
//! disabled, or knows of a [`NewerLeader`], doesn't lead. It then ends its sessions and streams, and redirects nodes and clients.
//!
//! Every call that needs a majority goes through [`while_leading`], so no caller depends on openraft to answer it.

use super::group_types::{GroupTypes, Membership};
use super::state_machine::Raft;
use crate::identity::{Identity, MemberId};
use daemon::health::Health;
use openraft::async_runtime::WatchReceiver;
use openraft::{Instant as _, RaftMetrics, ServerState};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use viewcore::dialling::Standing;

/// After this time without answers from a majority, a leader counts as deposed, and storage nodes should look for
/// another one.
const QUORUM_SILENCE_MAX: Duration = Duration::from_secs(2);

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Leadership {
    pub(crate) raft_term: u64,
    /// Whether this member leads and gets answers from a majority.
    pub(crate) leads: bool,
    pub(crate) leader_address: Option<String>,
}

/// The term and the sender of entries that openraft has not handled in time. The value is cleared when openraft continues.
pub(super) type NewerLeader = watch::Sender<Option<(u64, MemberId)>>;

/// Keeps the leadership up to date until openraft stops.
pub(super) fn follow(
    raft: &Raft,
    identity: Identity,
    health: Health,
    newer: NewerLeader,
    mut standing: watch::Receiver<Standing>,
) -> watch::Receiver<Leadership> {
    let (publish, leadership) = watch::channel(Leadership::default());
    let (mut metrics, mut heard) = (raft.metrics(), newer.subscribe());
    tokio::spawn(async move {
        // The term in which this member leads without having had answers from a majority, and since when.
        let mut unanswered: Option<(u64, Instant)> = None;
        loop {
            let health_changed = health.changed();
            let now = {
                let metrics = metrics.borrow_and_update();
                let (term, is_leader) = (metrics.current_term, metrics.state == ServerState::Leader);
                let answered = since_majority_answered(&metrics);
                unanswered = (is_leader && answered.is_none())
                    .then(|| unanswered.filter(|(before, _)| *before == term).unwrap_or((term, Instant::now())));
                let silence = answered.or(unanswered.map(|(_, since)| since.elapsed()));
                let has_quorum = silence.is_some_and(|silence| silence < QUORUM_SILENCE_MAX);
                let newer = heard.borrow_and_update().filter(|(term, _)| *term > metrics.current_term);
                // P110 (dialling).
                let gives_way = *standing.borrow_and_update() == Standing::GivingWay && is_leader;
                let works = health.disabling().is_none() && !gives_way;
                let known = addresses(&metrics.membership_config, &identity);
                let address =
                    |leader: MemberId| known.get(&leader).cloned().or_else(|| identity.members().remove(&leader));
                Leadership {
                    raft_term: term,
                    leads: is_leader && has_quorum && works && newer.is_none(),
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
                Ok(()) = standing.changed() => {}
                () = health_changed => {}
            }
        }
    });
    leadership
}

/// How long a leader has had no answers from a majority. `None` if this member does not lead, or has had none in this term.
pub(super) fn since_majority_answered(metrics: &RaftMetrics<GroupTypes>) -> Option<Duration> {
    let is_alone = metrics.state == ServerState::Leader && metrics.membership_config.voter_ids().eq([metrics.id]);
    if is_alone { Some(Duration::ZERO) } else { metrics.last_quorum_acked.as_ref().map(|at| at.elapsed()) }
}

/// Why a call that only the leader can make has no result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum NotLeading {
    /// This member did not lead, so the call was not made.
    AtStart,
    /// The leadership ended during the call. The call may still take effect.
    AnyMore,
}

/// Waits for `call`, but only as long as the present leadership lasts.
///
/// P58 (proposals end): openraft answers a proposal only when it learns what has become of the entry. That can take as long
/// as the member is cut off.
pub(super) async fn while_leading<T>(
    leadership: &watch::Receiver<Leadership>,
    call: impl Future<Output = T>,
) -> Result<T, NotLeading> {
    let mut leadership = leadership.clone();
    let term = Some(&*leadership.borrow()).filter(|now| now.leads).map(|now| now.raft_term);
    let term = term.ok_or(NotLeading::AtStart)?;
    tokio::select! {
        biased;
        result = call => Ok(result),
        // An error means that openraft has stopped, which ends the leadership too.
        _ = leadership.wait_for(|now| !now.leads || now.raft_term != term) => Err(NotLeading::AnyMore),
    }
}

pub(super) fn addresses(membership: &Membership, identity: &Identity) -> BTreeMap<MemberId, String> {
    membership.nodes().map(|(id, node)| (*id, identity.moved_to(*id).unwrap_or_else(|| node.address.clone()))).collect()
}
