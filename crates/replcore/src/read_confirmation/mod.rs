//! P17 (confirmed reads): how a primary knows that it has no successor, before it answers a read. There are two rules.
//!
//! 1. **A majority has answered a question that was sent after the read arrived.** This always works. All reads that wait share
//!    one question, and with [`node_rounds`] so do the partitions of a node.
//! 2. **One follower vouches for the term,** if the two are a majority. It does so when it forwards the read, or in a receipt
//!    to the client: see [`vouching`].
//!
//! [`Event::vouched`] chooses between them. An answer that rests on later news, from other partitions or from the viewleaders, follows the
//! first rule anyway: the term must still be the newest after that news.

mod glances;
mod node_rounds;
mod vouching;

pub use glances::Glances;
pub use node_rounds::{CountAnswer, NodeRounds};
pub use vouching::{VouchingNode, believed};

use crate::event::Event;
use types::Term;

impl Event {
    /// This request, for which a follower may vouch. `term` comes from [`believed`].
    #[must_use]
    pub fn vouched(self, term: Option<Term>) -> Event {
        match (self, term) {
            (request, None) => request,
            (Event::Read { handle, key }, Some(term)) => Event::VouchedRead { handle, key, term },
            (request, Some(term)) => Event::Vouched { term, request: Box::new(request) },
        }
    }
}
