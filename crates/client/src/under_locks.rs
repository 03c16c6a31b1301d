//! Keys under a lock. `keys` and `coordination` don't know each other, so they meet here.

use crate::coordination::HeldLock;
use crate::keys::client::Client;

impl HeldLock {
    /// A client whose writes take effect only while this grant lasts; see [`Client::with_fence`]. `client` must be of the lock's
    /// cluster. If it is that of another lock, both locks count.
    #[must_use]
    pub fn fenced(&self, client: &Client) -> Client {
        client.with_fence(self.fence())
    }
}
