//! gRPC's health service. Load balancers and clients use it to avoid a front that is cut off from the store.

use super::call::{Call, Encoded, Output};
use super::service::Service;
use crate::api::health::health_check_response::ServingStatus;
use crate::api::health::{HealthCheckRequest, HealthCheckResponse};
use crate::refusal::Refusal;
use futures::{StreamExt, stream};
use std::sync::Arc;
use std::time::Duration;

const POLL_EVERY: Duration = Duration::from_millis(500);

impl Service {
    async fn encode_health(&self, call: &Call, status: ServingStatus) -> Encoded {
        self.encode(call, HealthCheckResponse { status: status.into() }, 0).await
    }

    /// As in etcd, only the empty name is known. It stands for all services.
    pub(super) async fn check_health(&self, call: &Call, request: HealthCheckRequest) -> Result<Encoded, Refusal> {
        if !request.service.is_empty() {
            return Err(Refusal::UnknownService);
        }
        let is_serving = tokio::select! {
            biased;
            () = self.namespace.outage() => false,
            current = self.namespace.current() => current.is_ok(),
        };
        let status = if is_serving { ServingStatus::Serving } else { ServingStatus::NotServing };
        Ok(self.encode_health(call, status).await)
    }

    /// Sends the present state, and each change.
    pub(super) fn watch_health(self: Arc<Self>, call: Arc<Call>, request: &HealthCheckRequest) -> Output {
        let is_known = request.service.is_empty();
        let next = move |sent: Option<ServingStatus>| {
            let service = self.clone();
            let call = call.clone();
            async move {
                let status = if is_known { service.health_after(sent).await } else { unknown_after(sent).await };
                Some((Ok(service.encode_health(&call, status).await), Some(status)))
            }
        };
        stream::unfold(None, next).boxed()
    }

    /// Returns the status as soon as it differs from `sent`.
    async fn health_after(&self, sent: Option<ServingStatus>) -> ServingStatus {
        loop {
            let status = if self.namespace.has_outage() { ServingStatus::NotServing } else { ServingStatus::Serving };
            if Some(status) != sent {
                return status;
            }
            match status {
                ServingStatus::Serving => self.namespace.outage().await,
                _ => tokio::time::sleep(POLL_EVERY).await,
            }
        }
    }
}

async fn unknown_after(sent: Option<ServingStatus>) -> ServingStatus {
    if sent.is_some() { std::future::pending().await } else { ServingStatus::ServiceUnknown }
}
