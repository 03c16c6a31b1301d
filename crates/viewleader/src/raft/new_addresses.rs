//! Lets a group continue after the addresses of its members have changed (`--addresses-changed`).
//!
//! The addresses in the group's log can't change without a majority, and there is none until the members have found each other.
//! So a member that has moved sends its ID and its address to all addresses on its new list, and gets theirs in return. Each
//! member stores the addresses that it receives, and prefers them to those in the log. The leader then corrects the log, for
//! members that join later.
//!
//! P39 (an address is no identity): a group that has moved may be a copy, and the original may still run at the old addresses. So
//! a member forgets the addresses that are not on its new list. If most members have moved, the group also forgets the addresses
//! of the storage nodes. Until that is done, a member that has moved publishes no view.

use super::Group;
use super::member_list::{MemberList, MemberNode};
use crate::identity::MemberId;
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::view::is_unknown_address;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const ROUND_PAUSE: Duration = Duration::from_millis(200);

/// If this member has ever moved, announces its address to the others until all of them have answered.
pub(super) async fn announce(group: Group) {
    let identity = &group.identity;
    let mut heard = BTreeSet::from([identity.member()]);
    if identity.moved_to(identity.member()).is_none() {
        return;
    }
    while group.leadership().has_changed().is_ok() {
        let (known, unheard): (BTreeMap<_, _>, BTreeMap<_, _>) =
            group.addresses().into_iter().partition(|(member, _)| heard.contains(member));
        if unheard.is_empty() {
            return;
        }
        let mut asked = identity.moved_peers();
        asked.retain(|address| !known.values().any(|known| known == address));
        let answers =
            join_all(asked.iter().map(|address| group.peer_clients.exchange_addresses(address, ANSWER_TIMEOUT)));
        for (address, answer) in asked.iter().zip(answers.await) {
            match answer {
                Ok(member) => drop(heard.insert(member)),
                Err(error) => tracing::debug!(address, %error, "a viewleader does not take this member's new address"),
            }
        }
        tokio::time::sleep(ROUND_PAUSE).await;
    }
}

/// The members whose addresses in the log are outdated, with the right ones.
pub(super) struct Corrections {
    pub(super) members: BTreeMap<MemberId, MemberNode>,
    /// Whether most members have moved.
    pub(super) is_new_place: bool,
}

pub(super) fn corrections(group: &Group, list: &MemberList) -> Corrections {
    let correction = |(member, node): (&MemberId, &MemberNode)| {
        let address = group.identity.moved_to(*member).filter(|address| *address != node.address)?;
        Some((*member, MemberNode { address, ..node.clone() }))
    };
    let mut members: BTreeMap<_, _> = list.members.iter().filter_map(correction).collect();
    let has_moved = |voter: &&MemberId| members.get(voter).is_some_and(|node| !is_unknown_address(&node.address));
    let is_new_place = list.voters.iter().filter(has_moved).count() > list.voters.len() / 2;
    members.retain(|_, node| is_new_place || !is_unknown_address(&node.address));
    Corrections { members, is_new_place }
}

impl Group {
    /// Whether this member has moved, and has not applied its new address yet. Until then, its view may name the servers of the
    /// cluster that it was copied from.
    pub(crate) fn is_moving(&self) -> bool {
        let own = self.identity.member();
        let is_recorded = || self.member_list.borrow().members.get(&own).is_some_and(|it| it.address == self.address());
        self.identity.moved_to(own).is_some() && !is_recorded()
    }
}
