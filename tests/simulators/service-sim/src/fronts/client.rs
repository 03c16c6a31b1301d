//! One connection of a tenant. It judges what must hold for each call, whatever that asks for.

use super::session::Session;
use super::stage::{Credentials, Stage, Tenant};
use crate::world::Moment;
use bytes::Bytes;
use etcd_front::api::{PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader};
use etcd_front::api::{RequestOp, TxnRequest, TxnResponse, request_op::Request, response_op::Response};
use futures::StreamExt;
use prost::Message;
use std::time::Duration;
use tokio::time::timeout;
use tonic::{Code, Status};

const PATIENCE: Duration = Duration::from_secs(10);

pub(super) struct Client<'a> {
    stage: &'a Stage,
    tenant: &'a Tenant,
    pub(super) credentials: Credentials,
    pub(super) front: usize,
    process: Option<u64>,
    pub(super) session: Session,
}

pub(super) async fn in_time<T>(call: impl Future<Output = Option<Result<T, Status>>>) -> Result<T, Status> {
    let answer = timeout(PATIENCE, call).await.map_err(|_| Status::unavailable("the client has given up"))?;
    answer.unwrap_or_else(|| Err(Status::unavailable("the connection is closed")))
}

pub(super) fn revision(header: Option<&ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

/// The end of the keys with a prefix.
pub(super) fn end_of(prefix: &str) -> Bytes {
    format!("{prefix}~").into()
}

fn range_of(prefix: &str) -> RangeRequest {
    RangeRequest { key: prefix.to_owned().into(), range_end: end_of(prefix), ..RangeRequest::default() }
}

/// Credentials that are revoked come back only if the store loses writes.
async fn judged<T>(
    stage: &Stage,
    tenant: &Tenant,
    id: &str,
    call: impl Future<Output = Option<Result<T, Status>>>,
) -> Result<T, Status> {
    let standing = || (stage.is_valid(&tenant.name, id), stage.past.get().losses);
    let (before, outcome) = (standing(), in_time(call).await);
    let (world, is_unchanged, (is_valid, losses)) = (&stage.world, standing() == before, before);
    match &outcome {
        Err(why) if why.message().contains("doesn't fit") => {
            world.violate("P51: what is stored stays readable", why.message());
        }
        _ if !is_unchanged => {}
        Ok(_) if !is_valid => {
            world.violate("P49: revoked credentials open nothing", format_args!("{id} of {}", tenant.name));
        }
        Err(why) if why.code() == Code::PermissionDenied && is_valid => {
            world.violate("P49: valid credentials work", format_args!("{id} of {}: {}", tenant.name, why.message()));
        }
        Err(why) if why.code() == Code::PermissionDenied => {
            world.count(if losses > 0 { Moment::RevokedRefusedAfterLostWrites } else { Moment::RevokedRefused });
        }
        _ => {}
    }
    outcome
}

impl<'a> Client<'a> {
    /// At any front, with any valid credentials.
    pub(super) async fn connect(stage: &'a Stage, tenant: &'a Tenant) -> Option<Client<'a>> {
        Client::at(stage, stage.any_front(), tenant, stage.valid_credentials(tenant)?).await.ok()
    }

    pub(super) async fn at(
        stage: &'a Stage,
        front: usize,
        tenant: &'a Tenant,
        credentials: Credentials,
    ) -> Result<Client<'a>, Status> {
        let process = stage.process(front);
        let connect = async { Some(Session::of_tenant(&*stage.front_core(front)?, credentials.holder.clone()).await) };
        let session = judged(stage, tenant, &credentials.holder.id, connect).await?;
        Ok(Client { stage, tenant, credentials, front, process, session })
    }

    /// Whether its front still runs.
    pub(super) fn is_connected(&self) -> bool {
        self.stage.process(self.front) == self.process
    }

    pub(super) async fn call<A: Message + Default + 'static>(
        &self,
        method: &str,
        request: impl Message,
    ) -> Result<A, Status> {
        let mut answers = self.session.call(method, None, &request);
        let answer = async { if self.is_connected() { answers.next().await } else { None } };
        let outcome = judged(self.stage, self.tenant, &self.credentials.holder.id, answer).await;
        let result = outcome.as_ref().map_or_else(|why| why.message(), |_| "done");
        self.stage.world.trace(format_args!("{} at {}: {method}: {result}", self.tenant.name, self.front));
        outcome
    }

    /// Returns the revision.
    pub(super) async fn put(&self, key: &str, value: Bytes, lease: i64) -> Result<i64, Status> {
        let request = PutRequest { key: key.to_owned().into(), value, lease, ..PutRequest::default() };
        self.call("KV/Put", request).await.map(|done: PutResponse| revision(done.header.as_ref()))
    }

    pub(super) async fn range(&self, prefix: &str) -> Result<RangeResponse, Status> {
        self.call("KV/Range", range_of(prefix)).await
    }

    /// Reads with a transaction whose other branch writes. So the front takes it for a write, which then changes nothing.
    pub(super) async fn range_as_write(&self, prefix: &str) -> Result<RangeResponse, Status> {
        let branch = |request| vec![RequestOp { request: Some(request) }];
        let put = PutRequest { key: prefix.to_owned().into(), ..PutRequest::default() };
        let request = TxnRequest {
            compare: Vec::new(),
            success: branch(Request::RequestRange(range_of(prefix))),
            failure: branch(Request::RequestPut(put)),
        };
        let TxnResponse { header, mut responses, .. } = self.call("KV/Txn", request).await?;
        match responses.pop().and_then(|it| it.response) {
            Some(Response::ResponseRange(range)) => Ok(RangeResponse { header, ..range }),
            other => panic!("a range is answered with {other:?}"),
        }
    }
}
