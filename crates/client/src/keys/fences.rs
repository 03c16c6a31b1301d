//! A client that fences: all its writes carry the tokens of the locks that its program holds.

use crate::keys::client::Client;
use std::sync::Arc;
use types::{Fence, ProtocolLevel};

/// A fence that holds while both do. Servers of version 0.7 check only `main`.
pub(crate) fn both(main: Fence, other: Option<&Fence>) -> Fence {
    other.into_iter().fold(main, Fence::and)
}

impl Client {
    /// A client whose writes all carry this fence: puts, deletes, increments, TTLs, transactions and their functions, and deletes
    /// of prefixes. They fail with [`Error::Fenced`](crate::Error::Fenced) once the grant has ended, also if the program has
    /// released the lock itself. A fence that this client has already, or that a call names, counts too.
    ///
    /// [`HeldLock::fenced`](crate::HeldLock::fenced) is the usual way to get one.
    #[must_use]
    pub fn with_fence(&self, fence: Fence) -> Client {
        let mut client = self.clone();
        client.fence = Some(Arc::new(both(fence, self.fence.as_deref())));
        client
    }

    /// `given` is the fence that the call names.
    pub(crate) fn fence_of_write(&self, given: Option<Fence>) -> Option<Fence> {
        let own = self.fence.as_deref();
        given.map(|given| both(given, own)).or_else(|| own.cloned())
    }

    /// Where fences are exact, no former holder's write can follow a read, so the read needs no fence.
    pub(crate) fn fence_of_read(&self, given: Option<Fence>) -> Option<Fence> {
        let is_needed = given.is_some() || (self.fence.is_some() && self.view().level < ProtocolLevel::V0_8);
        if is_needed { self.fence_of_write(given) } else { None }
    }
}
