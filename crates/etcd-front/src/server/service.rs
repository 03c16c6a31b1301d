//! Carries out the calls of one namespace.

use super::access::Access;
use super::call::{Call, Incoming, Input, Method, Output, TERM, WATCH, WRITE};
use super::limits::{Limits, Permit};
use super::members::Members;
use super::watch_stream::WatchStream;
use crate::api::alarm_request::AlarmAction;
use crate::api::*;
use crate::machine::Draft;
use crate::machine::checks::{self, Shape};
use crate::namespace::{CALL_TIMEOUT, Namespace, Snapshot};
use crate::refusal::Refusal;
use crate::storage::random;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use std::sync::Arc;

/// The version of etcd whose behaviour clients may expect. Kubernetes asks for the progress of watches only from 3.5.13 on.
pub(super) const VERSION: &str = "3.5.21";
/// The most renewals of one stream that are written together.
const RENEWALS_MAX: usize = 256;

#[derive(Debug)]
pub(super) struct Service {
    pub(super) namespace: Namespace,
    pub(super) limits: Limits,
    access: Access,
    members: Members,
    /// What the permissions must cover.
    prefix: String,
}

impl Service {
    pub(super) fn new(namespace: Namespace, access: Access, members: Members) -> Service {
        Service { prefix: namespace.name().prefix(), namespace, limits: Limits::new(), access, members }
    }

    /// Checks the permissions before it reads a message.
    pub(super) async fn serve(self: Arc<Self>, call: Call, mut input: Input) -> Result<Output, Refusal> {
        let permit = self.admit(&call).await?;
        let answers = match call.method {
            Method::Watch => self.watch(call, input),
            Method::LeaseKeepAlive => self.keep_alive(call, input),
            _ => {
                let request =
                    tokio::time::timeout(CALL_TIMEOUT, input.try_next()).await.map_err(|_| Refusal::Timeout)??;
                let request = request.ok_or_else(|| Refusal::malformed("it has no message"))?;
                stream::iter([Ok(Box::pin(self.unary(&call, &request)).await?)]).boxed()
            }
        };
        // The permit lasts as long as the stream.
        Ok(answers.map(move |answer| (answer, &permit).0).boxed())
    }

    /// Strangers have a limit of their own, so they can't keep users out.
    async fn admit(&self, call: &Call) -> Result<Permit, Refusal> {
        let needs = call.method.needs();
        if needs.is_empty() {
            return self.limits.stranger();
        }
        if self.access.check(&call.caller, needs, &self.prefix).is_err() {
            let _waiting = self.limits.stranger()?;
            self.access.admit(&call.caller, needs, &self.prefix).await?;
        }
        self.limits.call()
    }

    async fn unary(&self, call: &Call, request: &Incoming) -> Result<Bytes, Refusal> {
        match call.method {
            Method::Range => {
                let request: RangeRequest = request.decode()?;
                checks::range(&request)?;
                self.read(call, !request.range_end.is_empty(), move |draft| draft.range(&request)).await
            }
            Method::Put => {
                let request: PutRequest = request.decode()?;
                checks::put(&request).and(checks::write_size(&request))?;
                self.write(call, false, move |draft| draft.put(&request)).await
            }
            Method::DeleteRange => {
                let request: DeleteRangeRequest = request.decode()?;
                checks::delete(&request).and(checks::write_size(&request))?;
                self.write(call, !request.range_end.is_empty(), move |draft| draft.delete(&request)).await
            }
            Method::Txn => {
                checks::encoded_transaction(&request.bytes)?;
                self.transact(call, request.decode()?).await
            }
            Method::Compact => {
                let CompactionRequest { revision, .. } = request.decode()?;
                self.write(call, false, move |draft| draft.compact(revision)).await
            }
            Method::LeaseGrant => {
                let LeaseGrantRequest { id, ttl } = request.decode()?;
                let id = if id == 0 { random().cast_signed() } else { id };
                self.write(call, false, move |draft| draft.grant(id, ttl)).await
            }
            Method::LeaseRevoke => {
                let LeaseRevokeRequest { id } = request.decode()?;
                self.write(call, false, move |draft| draft.revoke(id)).await
            }
            Method::LeaseTimeToLive => {
                let request: LeaseTimeToLiveRequest = request.decode()?;
                self.read(call, request.keys, move |draft| Ok(draft.time_to_live(request))).await
            }
            Method::LeaseLeases => self.read(call, true, |draft| Ok(draft.leases())).await,
            Method::MemberList => {
                let members = self.members.list(&call.address(), call.connection.is_encrypted);
                self.read(call, false, |_| Ok(MemberListResponse { header: None, members })).await
            }
            Method::Alarm => self.alarm(call, request.decode()?).await,
            Method::Status => self.status(call).await,
            Method::Authenticate => {
                let AuthenticateRequest { name, password: token } = request.decode()?;
                self.access.authenticate(&name, &token).await?;
                self.read(call, false, |draft| Ok(AuthenticateResponse { header: header(draft.state.revision), token }))
                    .await
            }
            Method::Watch | Method::LeaseKeepAlive => unreachable!("these are streams"),
        }
    }

    async fn transact(&self, call: &Call, request: TxnRequest) -> Result<Bytes, Refusal> {
        checks::transaction(&request)?;
        let Shape { writes, scans } = Shape::of(&request);
        if !writes {
            return self.read(call, scans, move |draft| draft.transact(&request)).await;
        }
        self.access.admit(&call.caller, WRITE, &self.prefix).await?;
        checks::write_size(&request)?;
        self.write(call, scans, move |draft| draft.transact(&request)).await
    }

    /// The only alarm says that the namespace is full. It ends by itself, so there is nothing to disarm.
    async fn alarm(&self, call: &Call, request: AlarmRequest) -> Result<Bytes, Refusal> {
        if request.action() == AlarmAction::Activate {
            return Err(Refusal::Unimplemented("raising alarms".to_owned()));
        }
        let snapshot = self.namespace.current().await?;
        let alarm = AlarmMember { member_id: self.members.own_id(), alarm: AlarmType::Nospace.into() };
        let is_listed =
            snapshot.head.is_full() && request.action() == AlarmAction::Get && request.alarm() != AlarmType::Corrupt;
        let response = AlarmResponse {
            header: header(snapshot.state.revision),
            alarms: Vec::from_iter(is_listed.then_some(alarm)),
        };
        Ok(self.encode(call, response, &snapshot).await)
    }

    /// Each front calls itself the leader, because it needs no other.
    async fn status(&self, call: &Call) -> Result<Bytes, Refusal> {
        let snapshot = self.namespace.current().await?;
        let (head, leader) = (&snapshot.head, self.members.own_id());
        let response = StatusResponse {
            header: header(snapshot.state.revision),
            version: VERSION.to_owned(),
            db_size: head.used_bytes.cast_signed(),
            db_size_in_use: head.used_bytes.cast_signed(),
            leader,
            raft_index: head.end.slot,
            raft_applied_index: head.end.slot,
            raft_term: TERM,
            errors: Vec::from_iter(head.is_full().then(|| format!("memberID:{leader} alarm:NOSPACE "))),
        };
        Ok(self.encode(call, response, &snapshot).await)
    }

    async fn read<T: Answer>(
        &self,
        call: &Call,
        scans: bool,
        request: impl FnOnce(&mut Draft) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<Bytes, Refusal> {
        let turn = Arc::new(self.limits.scan(scans).await?);
        // The work goes on if the client leaves, so it keeps the turn, too.
        let kept = turn.clone();
        let (answer, snapshot) = self.namespace.read(scans, move |draft| (request(draft), kept).0).await?;
        Ok(self.encode(call, answer, &snapshot).await)
    }

    async fn write<T: Answer>(
        &self,
        call: &Call,
        scans: bool,
        request: impl Fn(&mut Draft) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<Bytes, Refusal> {
        // The writer evaluates one request at a time, so only the answer needs the turn.
        let _turn = self.limits.scan(scans).await?;
        let (answer, snapshot) = self.namespace.write(request).await?;
        Ok(self.encode(call, answer, &snapshot).await)
    }

    async fn encode(&self, call: &Call, answer: impl Answer, snapshot: &Snapshot) -> Bytes {
        call.encode(answer, (snapshot.head.id, self.members.own_id()), &self.limits).await
    }

    fn watch(self: Arc<Self>, call: Call, input: Input) -> Output {
        let watch = WatchStream::new(&self.namespace, input, call.requires_leader);
        let answers = stream::try_unfold((self, call, watch), |(service, call, mut watch)| async {
            let (response, id, _turn) = watch.next(&service.namespace, &service.limits).await?;
            service.access.check(&call.caller, WATCH, &service.prefix)?;
            let answer = call.encode(response, (id, service.members.own_id()), &service.limits).await;
            Ok(Some((answer, (service, call, watch))))
        });
        answers.boxed()
    }

    fn keep_alive(self: Arc<Self>, call: Call, input: Input) -> Output {
        let call = Arc::new(call);
        let renewed = input.ready_chunks(RENEWALS_MAX).then(move |requests| self.clone().renew(call.clone(), requests));
        renewed.map_ok(stream::iter).try_flatten().boxed()
    }

    async fn renew(
        self: Arc<Self>,
        call: Arc<Call>,
        requests: Vec<Result<Incoming, Refusal>>,
    ) -> Result<Vec<Result<Bytes, Refusal>>, Refusal> {
        self.access.check(&call.caller, WRITE, &self.prefix)?;
        let ids = requests.into_iter().map(|request| Ok(request?.decode::<LeaseKeepAliveRequest>()?.id));
        let ids = ids.collect::<Result<Vec<i64>, Refusal>>()?;
        let renew = move |draft: &mut Draft| Ok(ids.iter().map(|id| draft.renew(*id)).collect::<Vec<_>>());
        let (responses, snapshot) = self.namespace.write(renew).await?;
        Ok(stream::iter(responses).then(|response| self.encode(&call, response, &snapshot)).map(Ok).collect().await)
    }
}
