//! P17 (confirmed reads): how a primary knows that it has no successor, before it answers a read. There are two rules.
//!
//! 1. **A majority has answered a question that was sent after the read arrived.** This always works. All reads that wait share
//!    one question, and with [`node_rounds`] so do the partitions of a node.
//! 2. **One follower vouches for the term,** if the two are a majority. It does so when it forwards the read, or in a receipt
//!    to the client: see [`vouching`].
//!
//! [`Event::read`] chooses between them. A read that has to wait for a lock follows the first rule anyway.

mod glances;
mod node_rounds;
mod vouching;

pub use glances::Glances;
pub use node_rounds::{CountAnswer, NodeRounds};
pub use vouching::{VouchingNode, believed_term};

use crate::effect::RequestHandle;
use crate::event::Event;
use bytes::Bytes;
use types::Term;

impl Event {
    /// The event for a client's read. `vouched` comes from [`believed_term`].
    pub fn read(handle: RequestHandle, key: Bytes, vouched: Option<Term>) -> Event {
        match vouched {
            Some(term) => Event::VouchedRead { handle, key, term },
            None => Event::Read { handle, key },
        }
    }
}
