//! P17 (confirmed reads), by the client: a follower's receipt replaces the primary's question to that follower.
//!
//! ```text
//! client to n1: get k, if your term is 4       n1: the value
//! client to n2: batch 70, with other requests  n2: after batch 70, my partition map had digest 9
//! ```
//!
//! The client's map has digest 9, too. So n2 had promised no later term when the read began, and with three replicas, n1 and
//! n2 are a majority.
//!
//! Safety needs three things: the batch leaves after the read has begun, the receipt comes from the follower itself, and it
//! names the client's map. Comparing epochs would not do, because restored viewleaders can use an epoch again.

use crate::{Configuration, NodeId};

/// What a node says after it has received a client's batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Receipt {
    /// A client numbers its batches to each node from 1 on.
    pub batch: u64,
    /// The node that says it.
    pub node: NodeId,
    /// [`View::map_digest`](crate::View::map_digest) of its view.
    pub map_digest: u64,
}

/// The follower whose receipt confirms reads of this partition. `None` if one receipt is not enough.
pub fn confirming_follower(Configuration { replicas, .. }: &Configuration) -> Option<NodeId> {
    let (primary, followers) = replicas.split_first().filter(|_| Configuration::majority_of(replicas) == 2)?;
    // The follower with the next ID, so that the reads of one batch wait for the same receipt.
    followers.iter().copied().min_by_key(|follower| follower.0.wrapping_sub(primary.0))
}

/// The receipt that a read needs.
#[derive(Clone, Copy, Debug)]
pub struct NeededReceipt(Receipt);

impl NeededReceipt {
    /// For a read that begins now. `sent` is the last batch that has left for `follower`.
    pub fn new(follower: NodeId, sent: u64, map_digest: u64) -> NeededReceipt {
        NeededReceipt(Receipt { batch: sent + 1, node: follower, map_digest })
    }

    /// The first batch whose receipt can confirm the read.
    pub fn batch(self) -> u64 {
        self.0.batch
    }

    /// Whether the receipt is from the follower, and names the client's map. P6 (addressed messages): another node may have
    /// taken over the follower's address.
    pub fn fits(self, receipt: Receipt) -> bool {
        receipt.node == self.0.node && receipt.map_digest == self.0.map_digest
    }

    /// Whether the receipt confirms the read. `None` if it is too old to tell.
    pub fn is_met_by(self, receipt: Receipt) -> Option<bool> {
        (receipt.batch >= self.0.batch).then(|| self.fits(receipt))
    }
}
