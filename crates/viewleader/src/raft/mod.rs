//! The Raft group: openraft around [`viewcore`]. No other module names openraft.
//!
//! - [`group`]: what the rest of this crate uses: propose, read, and watch the applied state.
//! - [`log_store`]: the log and the vote, in the write-ahead log.
//! - [`state_machine`], [`snapshot_store`] and [`lock_table`]: the applied state.
//! - [`storage`]: how the log and the snapshot fit together after a crash.
//! - [`raft_network`], [`peer_client`], [`peer_service`] and [`messages`]: what members send to each other.
//! - [`append_stream`]: how the leader sends entries without waiting for the answers.
//! - [`confirmations`] and [`vouchers`]: how the leader makes sure that it still leads, before it answers a read.
//! - [`message_checks`] and [`snapshot_assembly`]: what a member checks before openraft acts on a message.
//! - [`levels`]: the protocol levels that members announce to each other.
//! - [`bootstrap`]: how a new group begins.
//! - [`heartbeats`], [`elections`] and [`pre_vote`]: the leader's heartbeats, and when a member starts an election.
//! - [`leadership`]: who leads, even if the disk of this member hangs, and how calls end with a leadership.
//! - [`proposals`]: how the leader waits for a commit.
//! - [`member_list`], [`membership_change`] and [`member_upkeep`]: which members there are, and how they change.
//! - [`last_member`]: how the last member continues if the others are lost for good.
//! - [`new_group`] and [`new_addresses`]: how a cluster continues if all members are lost, or have moved.

mod append_stream;
mod bootstrap;
mod codec;
mod confirmations;
#[cfg(test)]
mod crash_tests;
mod elections;
#[cfg(test)]
mod format_tests;
mod group;
mod group_types;
mod heartbeats;
mod last_member;
mod leadership;
#[cfg(test)]
mod leadership_tests;
mod levels;
mod lock_table;
mod log_store;
mod member_list;
mod member_upkeep;
mod membership_change;
mod message_checks;
mod messages;
mod new_addresses;
mod new_group;
mod peer_client;
mod peer_service;
mod pre_vote;
mod proposals;
mod raft_network;
mod snapshot_assembly;
mod snapshot_store;
mod state_machine;
mod storage;
#[cfg(test)]
mod storage_tests;
mod timing;
mod vouchers;

pub(crate) use bootstrap::found_or_join;
pub(crate) use last_member::NUMBERS_LOST_MAX;
pub use last_member::{LastMember, Remains};
pub use new_group::NewGroup;
pub(crate) use vouchers::Vouchers;

pub(crate) use group::{Group, GroupOptions, MemberStatus, NotDone};
pub(crate) use leadership::Leadership;
pub(crate) use lock_table::LockTable;
pub(crate) use member_list::MemberList;
pub(crate) use member_upkeep::ended;
pub(crate) use membership_change::NotChanged;
pub(crate) use storage::LOG_DIRECTORY;

use crate::Error;

/// Starts this member. It takes part in elections and commits once [`found_or_join`] has returned.
pub(crate) async fn start(options: GroupOptions) -> Result<Group, Error> {
    let group = Group::open(options).await?;
    tokio::spawn(member_upkeep::promote_learners(group.clone()));
    tokio::spawn(new_addresses::announce(group.clone()));
    tokio::spawn(elections::run_elections(group.clone()));
    tokio::spawn(heartbeats::send_heartbeats(group.clone()));
    Ok(group)
}
