//! A client that fences: all its writes carry the tokens of the locks that its program holds.

use crate::keys::client::Client;
use std::sync::Arc;
use types::{Fence, ProtocolLevel};

/// A fence that holds while both do. Until the protocol level has risen, servers may check only `main`.
pub(crate) fn both(main: Fence, other: Option<&Fence>) -> Fence {
    match other {
        Some(other) => main.and(other),
        None => main,
    }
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

    /// The fence that a write carries: the one that its call has `given`, together with the client's own.
    pub(crate) fn fence_of_write(&self, given: Option<Fence>) -> Option<Fence> {
        let own = self.fence.as_deref();
        match given {
            Some(given) => Some(both(given, own)),
            None => own.cloned(),
        }
    }

    /// The fence that a read carries. The client's own fence is not needed where fences are exact (P86), because no former holder's
    /// write can follow the read.
    pub(crate) fn fence_of_read(&self, given: Option<Fence>) -> Option<Fence> {
        let needs_own_fence = self.fence.is_some() && self.view().level < ProtocolLevel::V0_8;
        if given.is_some() || needs_own_fence { self.fence_of_write(given) } else { None }
    }
}
