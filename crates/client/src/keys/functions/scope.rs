//! Refuses calls for keys through a client while one of its transaction's functions runs. Such a write would be made once for
//! each run, and also if the function fails. Such a read would not be checked by the commit.
//!
//! The scope is the function's future. So it excludes futures that are polled beside it, and tasks that it spawns.

use crate::error::Error;
use crate::keys::client::Client;
use tokio::task::futures::TaskLocalFuture;

const REFUSAL: &str = "a transaction's function can't use its client for keys; use the function's argument, as in tx.get or \
                       tx.put, or make the call before or after the transaction";

tokio::task_local! {
    /// The IDs of the clients whose functions are being polled.
    static IN_FUNCTIONS_OF: Vec<u64>;
}

impl Client {
    pub(super) fn in_function<F: Future>(&self, run: F) -> TaskLocalFuture<Vec<u64>, F> {
        let mut clients = IN_FUNCTIONS_OF.try_with(Vec::clone).unwrap_or_default();
        clients.push(self.id());
        IN_FUNCTIONS_OF.scope(clients, run)
    }

    /// Each request is checked. A call that leaves its requests to other tasks has to check by itself.
    pub(crate) fn check_outside_function(&self) -> Result<(), Error> {
        let is_inside = IN_FUNCTIONS_OF.try_with(|clients| clients.contains(&self.id())).unwrap_or(false);
        if is_inside && !self.belongs_to_tx { Err(Error::Usage(REFUSAL.to_owned())) } else { Ok(()) }
    }
}
