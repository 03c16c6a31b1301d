//! Carries out the calls of one namespace.

use super::access::Access;
use super::call::{Call, Encoded, Incoming, Input, Method, Output, TERM, WATCH, WRITE};
use super::limits::{Limits, Permit};
use super::members::Members;
use super::pieces::Divisible;
use super::watch_stream::WatchStream;
use crate::api::alarm_request::AlarmAction;
use crate::api::*;
use crate::machine::Draft;
use crate::machine::checks::{self, Shape};
use crate::namespace::{CALL_TIMEOUT, Namespace, Renewed, Snapshot};
use crate::refusal::Refusal;
use crate::storage::random;
use futures::{StreamExt, TryStreamExt, stream};
use std::sync::Arc;

/// The version of etcd whose behaviour clients may expect. kubeadm refuses older ones.
pub(super) const VERSION: &str = "3.5.24";
/// What an empty etcd reports as its size. `etcdctl` divides by it.
const SIZE_BYTES_MIN: u64 = 20_480;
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
    pub(super) fn new(namespace: Namespace, access: Access, members: Members, traffic_bytes: usize) -> Service {
        let (prefix, limits) = (namespace.name().prefix(), Limits::new(namespace.name(), traffic_bytes));
        Service { namespace, limits, access, members, prefix }
    }

    /// Checks the permissions before it reads a message.
    pub(super) async fn serve(self: Arc<Self>, call: Call, mut input: Input) -> Result<Output, Refusal> {
        if call.requires_leader && self.namespace.has_outage() {
            return Err(Refusal::NoLeader);
        }
        let permit = self.admit(&call).await?;
        let answers = match call.method {
            Method::Watch => self.until_outage(call.requires_leader, self.clone().watch(call, input)),
            Method::LeaseKeepAlive => self.until_outage(call.requires_leader, self.clone().keep_alive(call, input)),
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

    /// Ends a stream whose client would rather go on at another front than wait.
    fn until_outage(&self, requires_leader: bool, answers: Output) -> Output {
        if !requires_leader {
            return answers;
        }
        let next = |open: Option<(Output, _)>| async {
            let (mut answers, mut outage) = open?;
            tokio::select! {
                biased;
                answer = answers.next() => Some((answer?, Some((answers, outage)))),
                () = &mut outage => Some((Err(Refusal::NoLeader), None)),
            }
        };
        stream::unfold(Some((answers, Box::pin(self.namespace.outage()))), next).boxed()
    }

    /// Strangers have a limit of their own, so they can't keep users out.
    async fn admit(&self, call: &Call) -> Result<Permit, Refusal> {
        let needs = call.method.needs();
        if needs.is_empty() {
            return self.limits.stranger();
        }
        if self.access.check(&call.caller, needs, &self.prefix).is_err() {
            let _waiting = self.limits.stranger()?;
            self.access.admit(&call.caller, needs, &self.prefix).await.inspect_err(|why| self.audit(call, why))?;
        }
        self.limits.call()
    }

    fn audit(&self, call: &Call, refusal: &Refusal) {
        let what = format!("{:?} in the etcd namespace {}", call.method, self.namespace.name());
        self.access.audit(&call.caller, call.connection.client, &what, refusal);
    }

    async fn unary(&self, call: &Call, request: &Incoming) -> Result<Encoded, Refusal> {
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
                self.access.authenticate(&name, &token).await.inspect_err(|why| self.audit(call, why))?;
                self.read(call, false, |draft| Ok(AuthenticateResponse { header: header(draft.state.revision), token }))
                    .await
            }
            Method::Watch | Method::LeaseKeepAlive => unreachable!("these are streams"),
        }
    }

    async fn transact(&self, call: &Call, request: TxnRequest) -> Result<Encoded, Refusal> {
        checks::transaction(&request)?;
        let Shape { writes, scans } = Shape::of(&request);
        if !writes {
            return self.read(call, scans, move |draft| draft.transact(&request)).await;
        }
        self.access.admit(&call.caller, WRITE, &self.prefix).await.inspect_err(|why| self.audit(call, why))?;
        checks::write_size(&request)?;
        self.write(call, scans, move |draft| draft.transact(&request)).await
    }

    /// The only alarm says that the namespace is full. It ends by itself, so there is nothing to disarm.
    async fn alarm(&self, call: &Call, request: AlarmRequest) -> Result<Encoded, Refusal> {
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
    async fn status(&self, call: &Call) -> Result<Encoded, Refusal> {
        let snapshot = self.namespace.current().await?;
        let (head, leader) = (&snapshot.head, self.members.own_id());
        let size = head.used_bytes.max(SIZE_BYTES_MIN).cast_signed();
        let response = StatusResponse {
            header: header(snapshot.state.revision),
            version: VERSION.to_owned(),
            db_size: size,
            db_size_in_use: size,
            leader,
            raft_index: head.end.slot,
            raft_applied_index: head.end.slot,
            raft_term: TERM,
            errors: Vec::from_iter(head.is_full().then(|| format!("memberID:{leader} alarm:NOSPACE "))),
        };
        Ok(self.encode(call, response, &snapshot).await)
    }

    async fn read<T: Answer + Divisible>(
        &self,
        call: &Call,
        scans: bool,
        request: impl FnOnce(&mut Draft) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<Encoded, Refusal> {
        let permit = Arc::new(self.limits.scan(scans, false).await?);
        // The work goes on if the client leaves, so it keeps the permit, too.
        let kept = permit.clone();
        let (answer, snapshot) = self.namespace.read(scans, move |draft| (request(draft), kept).0).await?;
        Ok(self.encode(call, answer, &snapshot).await)
    }

    async fn write<T: Answer + Divisible>(
        &self,
        call: &Call,
        scans: bool,
        request: impl Fn(&mut Draft) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<Encoded, Refusal> {
        // The writer evaluates one request at a time, so only the answer needs the permit.
        let _permit = self.limits.scan(scans, true).await?;
        let written = self.namespace.write(request).await;
        match written {
            Err(Refusal::TooManyRequests) => self.limits.waiting_writes.raise(),
            Err(Refusal::NoSpace) if self.namespace.is_short_of_memory() => return Err(Refusal::NoMemory),
            _ => {}
        }
        let (answer, snapshot) = written?;
        Ok(self.encode(call, answer, &snapshot).await)
    }

    async fn encode(&self, call: &Call, answer: impl Answer + Divisible, snapshot: &Snapshot) -> Encoded {
        call.encode(answer, (snapshot.head.id, self.members.own_id()), &self.limits).await
    }

    fn watch(self: Arc<Self>, call: Call, input: Input) -> Output {
        let watch = WatchStream::new(&self.namespace, input);
        let answers = stream::try_unfold((self, call, watch), |(service, call, mut watch)| async {
            let (response, id, _permit) = watch.next(&service.namespace, &service.limits).await?;
            service.access.check(&call.caller, WATCH, &service.prefix).inspect_err(|why| service.audit(&call, why))?;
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
    ) -> Result<Vec<Result<Encoded, Refusal>>, Refusal> {
        self.access.check(&call.caller, WRITE, &self.prefix).inspect_err(|why| self.audit(&call, why))?;
        let ids = requests.into_iter().map(|request| Ok(request?.decode::<LeaseKeepAliveRequest>()?.id));
        let ids: Arc<[i64]> = ids.collect::<Result<_, Refusal>>()?;
        let Renewed { ttls_s, revision, id } = self.namespace.renew(ids.clone()).await?;
        let responses =
            ids.iter().zip(ttls_s).map(|(id, ttl)| LeaseKeepAliveResponse { header: header(revision), id: *id, ttl });
        let responses: Vec<_> = responses.collect();
        let encode = |response| call.encode(response, (id, self.members.own_id()), &self.limits);
        Ok(stream::iter(responses).then(encode).map(Ok).collect().await)
    }
}
