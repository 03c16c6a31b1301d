//! Sends a [`Listing`] as fast as the client reads it.

use super::call::{Call, Encoded, Output};
use super::service::Service;
use crate::api::{RangeRequest, RangeStreamResponse};
use crate::machine::{Listing, checks};
use crate::refusal::Refusal;
use futures::{StreamExt, stream};
use std::sync::Arc;

struct RangeStream {
    service: Arc<Service>,
    call: Arc<Call>,
    /// `None` after the last chunk.
    listing: Option<Listing>,
    namespace_id: u64,
}

impl Service {
    pub(super) async fn range_stream(
        self: Arc<Self>,
        call: Arc<Call>,
        request: RangeRequest,
    ) -> Result<Output, Refusal> {
        checks::range(&request)?;
        self.counters.reads.add(1);
        let snapshot = self.namespace.current().await?;
        let listing = Some(Listing::begin(request, &snapshot.state)?);
        let chunks = RangeStream { service: self, call, listing, namespace_id: snapshot.head.id };
        let next = |mut chunks: RangeStream| async { Ok(chunks.next().await?.map(|chunk| (chunk, chunks))) };
        Ok(stream::try_unfold(chunks, next).boxed())
    }
}

impl RangeStream {
    async fn next(&mut self) -> Result<Option<Encoded>, Refusal> {
        let RangeStream { service, call, listing, namespace_id } = self;
        while let Some(unfinished) = listing {
            tokio::task::yield_now().await;
            service.wait_for_rates().await?;
            let snapshot = service.namespace.published()?;
            if snapshot.head.id != *namespace_id {
                return Err(Refusal::Compacted);
            }
            let chunk = unfinished.step(&snapshot.state, &service.rights(call, call.method.needs(), &snapshot)?)?;
            drop(snapshot);
            let Some(chunk) = chunk else { continue };
            if chunk.header.is_some() {
                *listing = None;
            }
            let response = RangeStreamResponse { range_response: Some(chunk) };
            return Ok(Some(service.encode(call, response, *namespace_id).await));
        }
        Ok(None)
    }
}
