//! The stream on which a client renews its leases.

use super::call::{Call, Encoded, Incoming, Input, Output, WRITE};
use super::service::Service;
use crate::api::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, header};
use crate::namespace::{Admits, Renewed};
use crate::refusal::Refusal;
use crate::server::admission::gate::check_credentials;
use crate::server::limits::throttle::Excess;
use futures::{StreamExt, TryStreamExt, stream};
use std::sync::Arc;

/// The most renewals of one stream that are written together.
const RENEWALS_MAX: usize = 256;

impl Service {
    pub(super) fn keep_alive(self: Arc<Self>, call: Arc<Call>, input: Input) -> Output {
        let renewed = input.ready_chunks(RENEWALS_MAX).then(move |requests| self.clone().renew(call.clone(), requests));
        renewed.map_ok(stream::iter).try_flatten().boxed()
    }

    async fn renew(
        self: Arc<Self>,
        call: Arc<Call>,
        requests: Vec<Result<Incoming, Refusal>>,
    ) -> Result<Vec<Result<Encoded, Refusal>>, Refusal> {
        let ids = self.receive_renewals(requests)?;
        self.check(&call, WRITE)?;
        if let Ok(snapshot) = self.namespace.published() {
            let rights = self.rights(&call, WRITE, &snapshot)?;
            for id in ids.iter() {
                rights.change_lease(*id, &snapshot.state)?;
            }
        }
        let sender = call.sender.clone();
        let admits: Admits = Arc::new(move |head| check_credentials(&sender, head));
        let Renewed { ttls_s, revision, id: namespace_id } = self.namespace.renew(ids.clone(), admits).await?;
        self.counters.writes.add(ids.len());
        let mut answers = Vec::new();
        for (id, ttl) in ids.iter().zip(ttls_s) {
            let response = LeaseKeepAliveResponse { header: header(revision), id: *id, ttl };
            answers.push(Ok(self.encode(&call, response, namespace_id).await));
        }
        Ok(answers)
    }

    /// Returns the IDs of the leases. Renewals count toward the rates, but never wait for them: their leases would end.
    fn receive_renewals(&self, requests: Vec<Result<Incoming, Refusal>>) -> Result<Arc<[i64]>, Refusal> {
        let mut ids = Vec::new();
        for request in requests {
            let request = request?;
            self.receive(&request, Excess::Forgiven)?;
            let LeaseKeepAliveRequest { id } = request.decode()?;
            ids.push(id);
        }
        Ok(ids.into())
    }
}
