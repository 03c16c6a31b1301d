//! Lets a group continue after the addresses of its members have changed (`--addresses-changed`).
//!
//! The addresses in the group's log can't change without a majority, and there is none until the members have found each other.
//! So a member that has moved tells its ID and its address to all addresses on its new list, and gets theirs in return. Each
//! member writes down what it hears, and prefers it to the log. The leader then corrects the log, for members that join later.

use super::Group;
use super::member_list::{MemberList, MemberNode};
use crate::identity::MemberId;
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const ROUND_PAUSE: Duration = Duration::from_millis(200);

/// If this member has ever moved: tells the others, until all of them have answered.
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
        let listed = Some(identity.moved_peers()).filter(|listed| !listed.is_empty());
        let mut asked = listed.unwrap_or_else(|| unheard.into_values().collect());
        asked.retain(|address| !known.values().any(|known| known == address));
        let answers = join_all(asked.iter().map(|address| group.peer_clients.tell_address(address, ANSWER_TIMEOUT)));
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
pub(super) fn corrections(group: &Group, list: &MemberList) -> BTreeMap<MemberId, MemberNode> {
    let correction = |(member, node): (&MemberId, &MemberNode)| {
        let address = group.identity.moved_to(*member).filter(|address| *address != node.address)?;
        Some((*member, MemberNode { address, ..node.clone() }))
    };
    list.members.iter().filter_map(correction).collect()
}
