//! The node's side of its session with the viewleaders.
//!
//! - [`addresses`] chooses the viewleader to try next, and [`met_viewleaders`] keeps their addresses on the disk.
//! - [`session`] keeps the session: registration, heartbeats and reports up, views and answers down.
//! - [`inquiry`] finds out before the registration whether the data directory is a stale copy.
//! - [`old_peers`] finds out after the registration whether a server is too old for this release.
//! - [`clock_exchange`] compares the clocks.
//! - [`silence`] measures for how long the viewleader has sent nothing.
//! - [`user_table`], [`node_certificate`] and [`first_numbers`] store the other data that the viewleader sends.
//! - [`storage_report`] counts the data on this node for the heartbeats.
//! - [`view_installer`] writes each view to disk, then passes it to the shards.

pub(crate) mod addresses;
pub(crate) mod clock_exchange;
pub(crate) mod first_numbers;
pub(crate) mod inquiry;
pub(crate) mod met_viewleaders;
pub(crate) mod node_certificate;
pub(crate) mod old_peers;
pub(crate) mod session;
mod silence;
pub(crate) mod storage_report;
pub(crate) mod user_table;
pub(crate) mod view_installer;

use replcore::Event;
use std::collections::BTreeSet;
use std::sync::Arc;
use types::{ClusterId, EndedGrants, Epoch, LeaseId, NodeId, PartitionId, View};

/// A message from the viewleaders, as the session passes it on to the rest of the node.
#[derive(Debug)]
pub(crate) enum ViewleaderEvent {
    /// The viewleaders have accepted this start of the node. Each session begins with this event.
    Accepted {
        cluster: ClusterId,
        node: NodeId,
        /// The epoch at which this start was first accepted.
        accepted_at: Epoch,
    },
    /// A view, which is not on disk yet.
    View(Arc<View>),
    /// The answer to a replica's report.
    ForReplica(PartitionId, Box<Event>),
    /// Keys that are bound to these leases expire now.
    LeasesEnded(Vec<LeaseId>),
    /// P89 (keys of leases): these partitions must delete the keys of these leases, and report that.
    DeleteLeaseKeys(BTreeSet<(LeaseId, PartitionId)>),
    /// Partitions may forget the fencing tokens of these grants.
    GrantsEnded(EndedGrants),
    /// The viewleaders have issued more fencing tokens: see [`crate::messaging::fencing_tokens`].
    FencingTokensIssued,
    /// The viewleaders refuse this node for good, so it must end.
    Refused(String),
}
