//! The stream on which a client renews its leases.
//!
//! An error ends the stream, and with it the renewals of all its leases. So a forbidden lease gets one only on a stream that has no
//! other leases. Otherwise it is answered as if it had ended, which it will: this client can't renew it.

use super::call::{Call, Encoded, Input, Output, WRITE};
use super::service::Service;
use crate::api::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, header};
use crate::namespace::{Admits, Renewed};
use crate::refusal::Refusal;
use crate::server::admission::gate::check_credentials;
use crate::server::limits::throttle::Excess;
use futures::stream::{self, Fuse, ReadyChunks};
use futures::{StreamExt, TryStreamExt};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The most renewals of one stream that are written together.
const RENEWALS_MAX: usize = 256;
/// Renewals that a client sends together arrive within this time.
const BURST: Duration = Duration::from_millis(200);

struct Renewals {
    service: Arc<Service>,
    call: Arc<Call>,
    requests: Fuse<ReadyChunks<Input>>,
    /// The leases that wait for their answers.
    ids: Vec<i64>,
    /// It ends the stream after those answers.
    failure: Option<Refusal>,
    has_allowed_lease: bool,
}

impl Service {
    pub(super) fn keep_alive(self: Arc<Self>, call: Arc<Call>, input: Input) -> Output {
        let requests = input.ready_chunks(RENEWALS_MAX).fuse();
        let renewals =
            Renewals { service: self, call, requests, ids: Vec::new(), failure: None, has_allowed_lease: false };
        let batches = stream::try_unfold(renewals, |mut renewals| async {
            let answers = renewals.next_answers().await?;
            Ok::<_, Refusal>(answers.map(|answers| (stream::iter(answers).map(Ok), renewals)))
        });
        batches.try_flatten().boxed()
    }
}

impl Renewals {
    async fn next_answers(&mut self) -> Result<Option<Vec<Encoded>>, Refusal> {
        if !self.receive().await {
            return self.failure.take().map_or(Ok(None), Err);
        }
        let mut allowed = self.allowed()?;
        while allowed.is_empty() && !self.has_allowed_lease {
            if self.ids.len() >= RENEWALS_MAX || timeout(BURST, self.receive()).await != Ok(true) {
                return Err(Refusal::PermissionDenied);
            }
            allowed = self.allowed()?;
        }
        self.has_allowed_lease = true;

        let Renewals { service, call, ids, .. } = self;
        let sender = call.sender.clone();
        let admits: Admits = Arc::new(move |head| check_credentials(&sender, head));
        let Renewed { ttls_s, revision, id: namespace_id } = service.namespace.renew(allowed.clone(), admits).await?;
        service.counters.writes.add(allowed.len());
        let ttls_s: BTreeMap<i64, i64> = allowed.iter().copied().zip(ttls_s).collect();
        let mut answers = Vec::new();
        for id in std::mem::take(ids) {
            let ttl = ttls_s.get(&id).copied().unwrap_or(0);
            let response = LeaseKeepAliveResponse { header: header(revision), id, ttl };
            answers.push(service.encode(call, response, namespace_id).await);
        }
        Ok(Some(answers))
    }

    /// Returns whether more leases wait now. Renewals count toward the rates, but never wait for them: their leases would end.
    async fn receive(&mut self) -> bool {
        if self.failure.is_some() {
            return false;
        }
        let count = self.ids.len();
        let requests = self.requests.next().await.unwrap_or_default();
        let received = requests.into_iter().try_for_each(|request| {
            let request = request?;
            self.service.receive(&request, Excess::Forgiven)?;
            self.ids.push(request.decode::<LeaseKeepAliveRequest>()?.id);
            Ok(())
        });
        self.failure = received.err();
        self.ids.len() > count
    }

    /// Those of the waiting leases that the client may renew.
    fn allowed(&self) -> Result<Arc<[i64]>, Refusal> {
        let Renewals { service, call, ids, .. } = self;
        service.check(call, WRITE)?;
        let Ok(snapshot) = service.namespace.published() else { return Ok(ids[..].into()) };
        let rights = service.rights(call, WRITE, &snapshot)?;
        Ok(ids.iter().copied().filter(|id| rights.change_lease(*id, &snapshot.state).is_ok()).collect())
    }
}
