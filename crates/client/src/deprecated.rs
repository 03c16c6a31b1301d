//! The names of earlier versions, so that their programs still compile.

#![allow(deprecated, missing_docs, clippy::missing_errors_doc, reason = "each name points to its successor")]

use crate::coordination::{Coordination, HeldLock, Lease, LockObserver, LockRequest};
use crate::error::Error;
use crate::keys::client::Client;
use crate::keys::outcome::PutOutcome;
use crate::keys::scan::ScanItem;
use crate::keys::watch::{ViewWatch, WatchTarget};
use crate::transport::node_streams::PendingResponse;
use bytes::Bytes;
use std::time::Duration;
use types::{Condition, Fence, LeaseId};

#[deprecated(since = "0.2.0", note = "use `LockRequest`")]
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Claimed {
    pub client: String,
    pub bound: bool,
    pub value: Bytes,
    pub wait: Option<Duration>,
}

impl From<Claimed> for LockRequest {
    fn from(Claimed { client, bound, value, wait }: Claimed) -> LockRequest {
        LockRequest { client, ends_with_lease: bound, value, wait }
    }
}

#[deprecated(since = "0.2.0", note = "use `ScanItem`")]
pub type Item = ScanItem;

#[deprecated(since = "0.2.0", note = "use `HeldLock`")]
pub type LockGuard = HeldLock;

#[deprecated(since = "0.2.0", note = "use `LockObserver`")]
pub type Observed = LockObserver;

#[deprecated(since = "0.2.0", note = "use `PendingResponse`")]
pub type Sent = PendingResponse;

#[deprecated(since = "0.2.0", note = "use `ViewWatch`")]
pub type WatchViews = ViewWatch;

#[deprecated(since = "0.2.0", note = "use `WatchTarget`")]
pub type WatchWhat = WatchTarget;

impl Client {
    #[deprecated(since = "0.2.0", note = "use `put_with_ttl`")]
    pub async fn put_expiring(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        ttl: Duration,
        condition: Condition,
        fence: Option<Fence>,
    ) -> Result<PutOutcome, Error> {
        self.put_with_ttl(key, value, ttl, condition, fence).await
    }

    #[deprecated(since = "0.2.0", note = "use `put_with_lease`")]
    pub async fn put_bound(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        lease: LeaseId,
        condition: Condition,
        fence: Option<Fence>,
    ) -> Result<PutOutcome, Error> {
        self.put_with_lease(key, value, lease, condition, fence).await
    }
}

impl Coordination {
    #[deprecated(since = "0.2.0", note = "use `grant_without_renewal`")]
    pub async fn grant_unkept(&self, ttl: Duration) -> Result<LeaseId, Error> {
        self.grant_without_renewal(ttl).await
    }
}

impl Lease {
    #[deprecated(since = "0.2.0", note = "use `detach`")]
    pub fn leave(&mut self) {
        self.detach();
    }
}
