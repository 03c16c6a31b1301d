//! Leases, locks and elections for clients, as numbered requests on one stream with the leader.
//!
//! Everything that changes something goes through the log. Requests that arrive at the same time are committed together
//! ([`request_batcher`]). A client that waits for a lock gets its answer when the applied state says that it holds the
//! lock.
//!
//! The stream ends with the leadership, and the client continues with the next leader. It repeats all unanswered
//! requests, which is harmless. A client that vanishes leaves claims behind. They end with their leases.
//!
//! This member confirms its leadership with a majority before it answers a request for a list. What it sends to observers and
//! waiting clients comes from its own applied state. If another leader has been elected without this member knowing it, that
//! state may be outdated by up to two seconds.

mod client_request;
mod messages;
mod new_leases;
mod permissions;
mod request_batcher;

use super::{LeadersService, no_leader};
use crate::lease_expiry::LeaseExpiry;
use crate::raft::{Group, LockTable};
use client_request::{Acquire, ClientRequest, NewLease};
use daemon::gate::Principal;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use messages::{holder, lease_info, lock_info, refused};
use new_leases::RepeatedGrants;
use request_batcher::RequestBatcher;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};
use types::limits::LOCK_WAITS_MAX;
use types::{ErrorCode, FencingToken, LeaseId, ProtocolLevel};
use viewcore::coordination::{self, Done, Refusal};
use wire::convert::{Malformed, error};
use wire::v1;
use wire::v1::coordination_reply::Reply;
use wire::v1::coordination_server::Coordination;

/// Answers that wait for one client.
const ANSWERS_WAITING_MAX: usize = 256;
/// Open requests on one stream. The limit for those that wait for a lock or observe one is lower, so that they leave room for
/// the requests that end their waits.
const OPEN_MAX: usize = LOCK_WAITS_MAX + 4096;
/// A stream may always have these, because a client's renewals have a stream of their own.
const OPEN_MIN: usize = 2;
/// Refusals that wait for one client. Beyond that, its requests wait, too.
const REFUSALS_MAX: usize = 16;
/// Open requests on all streams. The more there are, the fewer a single stream may have.
const OPEN_IN_ALL_MAX: usize = 1 << 17;
/// One stream may have at most the remaining capacity of all streams, divided by this. Half of that may wait.
const OPEN_SHARE: usize = 4;
/// Leases or locks in one message of a list.
const PAGE_LENGTH: usize = 500;
/// How long a client that gets no progress waits for the keys of a revoked lease. It may have left without saying so.
const KEYS_WAIT_MAX: Duration = Duration::from_secs(10);

type Out = mpsc::Sender<Result<v1::CoordinationReply, Status>>;

/// The service of one member. Clones share it.
#[derive(Clone)]
pub(crate) struct CoordinationService {
    leaders: LeadersService,
    requests: RequestBatcher,
    repeated_grants: RepeatedGrants,
    /// Each open request holds a clone, so the reference count tells how many there are.
    open: Arc<()>,
}

impl CoordinationService {
    pub(crate) fn new(leaders: LeadersService) -> CoordinationService {
        let requests = RequestBatcher::start(leaders.group.clone());
        CoordinationService { requests, repeated_grants: RepeatedGrants::default(), leaders, open: Arc::default() }
    }

    /// Why a stream with this many open requests can't have another one.
    fn lack_of_room(&self, open: usize, request: &ClientRequest) -> Option<String> {
        let share = OPEN_IN_ALL_MAX.saturating_sub(Arc::strong_count(&self.open)) / OPEN_SHARE;
        let is_held = |name| self.leaders.group.lock_table().read().locks().get(name).is_some();
        let may_wait = || match request {
            ClientRequest::Acquire(Acquire { name, wait: true, .. }) => is_held(name),
            other => matches!(other, ClientRequest::Observe(_)),
        };
        let is_full =
            open >= OPEN_MAX.min(share).max(OPEN_MIN) || (open >= LOCK_WAITS_MAX.min(share / 2) && may_wait());
        is_full
            .then(|| format!("this client already has {open} open requests, such as waits for locks; end some of them"))
    }

    async fn run(&self, mut inbound: Streaming<v1::CoordinationRequest>, mut principal: Principal, out: &Out) {
        let Some(leader) = self.leaders.leadership().await else { return self.not_leader(out) };
        let stream = ClientStream {
            group: self.leaders.group.clone(),
            lease_expiry: leader.lease_expiry.clone(),
            requests: self.requests.clone(),
            repeated_grants: self.repeated_grants.clone(),
            principal: principal.clone(),
            out: out.clone(),
        };
        let mut open: FuturesUnordered<BoxFuture<'static, u64>> = FuturesUnordered::new();
        // These wait beside the open requests. If the loop waited for one, it would wait behind answers that only it can send.
        let mut refusals = FuturesUnordered::new();
        // The cancellation token of each open request, by its number.
        let mut cancels: HashMap<u64, CancellationToken> = HashMap::new();
        loop {
            // Anonymous clients get one answer at a time, so they can't use up the open requests of users.
            let takes_more = match principal.is_unknown() {
                true => open.is_empty() && refusals.is_empty(),
                false => refusals.len() < REFUSALS_MAX,
            };
            let message = tokio::select! {
                () = leader.ended.cancelled() => return self.not_leader(out),
                () = self.leaders.stopping.cancelled() => return self.not_leader(out),
                // The user has changed. The client reconnects and repeats its open requests, and each is checked again.
                () = principal.changed() => return self.not_leader(out),
                Some(number) = open.next(), if !open.is_empty() => {
                    cancels.remove(&number);
                    continue;
                }
                Some(()) = refusals.next(), if !refusals.is_empty() => continue,
                message = inbound.message(), if takes_more => match message {
                    Ok(Some(message)) => message,
                    // The client sends no more.
                    Ok(None) | Err(_) => break,
                },
            };
            let number = message.number;
            let admitted = match ClientRequest::try_from(message) {
                Ok(ClientRequest::Forget(number)) => {
                    cancels.get(&number).into_iter().for_each(CancellationToken::cancel);
                    continue;
                }
                Ok(_) if number == 0 || cancels.contains_key(&number) => {
                    Err(error(ErrorCode::Invalid, "the request's number is 0 or already in use"))
                }
                Ok(request) => self.admit(&mut principal, open.len(), request),
                Err(Malformed(why)) => {
                    metrics::counter!("viewleader_invalid_requests_total").increment(1);
                    Err(error(ErrorCode::Invalid, why))
                }
            };
            match admitted {
                Ok(request) => {
                    let cancel = CancellationToken::new();
                    cancels.insert(number, cancel.clone());
                    let (stream, counted) = (stream.clone(), (!principal.is_unknown()).then(|| self.open.clone()));
                    open.push(Box::pin(async move {
                        cancel.run_until_cancelled(stream.answer(number, request)).await;
                        drop(counted);
                        number
                    }));
                }
                Err(refusal) => refusals.push(stream.send(number, Reply::Error(refusal))),
            }
        }
        drop(open);
        refusals.count().await;
    }

    fn admit(
        &self,
        principal: &mut Principal,
        open: usize,
        request: ClientRequest,
    ) -> Result<ClientRequest, v1::Error> {
        if let Some(why) = self.lack_of_room(open, &request) {
            return Err(error(ErrorCode::Overloaded, why));
        }
        let permitted = permissions::permitted(principal, request, self.leaders.group.lock_table());
        permitted.map_err(|denied| error(ErrorCode::Refused, denied.to_string()))
    }

    fn not_leader(&self, out: &Out) {
        let leader_address = self.leaders.leader_address().unwrap_or_default();
        let reply = Reply::NotLeader(v1::NotLeader { leader_address });
        // A client that does not read misses this message, and sees the end of the stream instead.
        let _full = out.try_send(Ok(v1::CoordinationReply { number: 0, reply: Some(reply) }));
    }
}

#[tonic::async_trait]
impl Coordination for CoordinationService {
    type CoordinateStream = ReceiverStream<Result<v1::CoordinationReply, Status>>;

    async fn coordinate(
        &self,
        request: Request<Streaming<v1::CoordinationRequest>>,
    ) -> Result<Response<Self::CoordinateStream>, Status> {
        let (out, replies) = mpsc::channel(ANSWERS_WAITING_MAX);
        let (service, principal) = (self.clone(), Principal::of(&request)?);
        tokio::spawn(async move { service.run(request.into_inner(), principal, &out).await });
        Ok(Response::new(ReceiverStream::new(replies)))
    }
}

/// What all requests of one stream share.
#[derive(Clone)]
struct ClientStream {
    group: Group,
    lease_expiry: LeaseExpiry,
    requests: RequestBatcher,
    repeated_grants: RepeatedGrants,
    principal: Principal,
    out: Out,
}

impl ClientStream {
    async fn send(&self, number: u64, reply: Reply) {
        // The client may have disconnected.
        let _gone = self.out.send(Ok(v1::CoordinationReply { number, reply: Some(reply) })).await;
    }

    async fn answer(&self, number: u64, request: ClientRequest) {
        if let Err(refusal) = request.check() {
            metrics::counter!("viewleader_invalid_requests_total").increment(1);
            return self.send(number, refused(&refusal)).await;
        }
        if let Err(reply) = self.check_lease(&request).await {
            return self.send(number, reply).await;
        }
        let last = match request {
            ClientRequest::Acquire(acquire) => self.acquire(number, acquire).await,
            ClientRequest::Change(coordination::Request::RetireTokens(through)) => self.retire_tokens(through).await,
            ClientRequest::Change(request) => self.change(request).await,
            ClientRequest::Grant(lease) => self.grant(lease).await,
            ClientRequest::Revoke { lease, with_progress } => self.revoke(number, lease, with_progress).await,
            ClientRequest::KeepAlive(leases) => self.keep_alive(leases).await.unwrap_or_else(|reply| reply),
            ClientRequest::ListLeases(lease) => self.list_leases(number, lease).await,
            ClientRequest::ListLocks(name) => self.list_locks(number, name).await,
            ClientRequest::Observe(name) => self.observe(number, &name).await,
            ClientRequest::Forget(_) => return,
        };
        self.send(number, last).await;
    }

    /// Like [`permissions::own_leases`], but makes sure that a lease is not missing just because this leader is outdated.
    async fn own_leases(&self, leases: Vec<LeaseId>) -> Result<(Vec<LeaseId>, Vec<LeaseId>), Reply> {
        let (own, others) = permissions::own_leases(&self.principal, leases, self.group.lock_table());
        if others.is_empty() || self.principal.is_unknown() {
            return Ok((own, others));
        }
        self.catch_up().await?;
        Ok(permissions::own_leases(&self.principal, [own, others].concat(), self.group.lock_table()))
    }

    /// Answers a request for a lease that does not exist or that the principal may not use, without committing the request.
    async fn check_lease(&self, request: &ClientRequest) -> Result<(), Reply> {
        let (lease, outcome) = match request {
            ClientRequest::Change(coordination::Request::Abandon { lease, .. }) => (*lease, Ok(Done::Abandoned)),
            ClientRequest::Acquire(Acquire { claim, .. }) => (claim.lease, Err(Refusal::NoLease(claim.lease))),
            _ => return Ok(()),
        };
        let (own, _) = self.own_leases(vec![lease]).await?;
        if own.is_empty() { Err(outcome.as_ref().map_or_else(refused, messages::done)) } else { Ok(()) }
    }

    async fn grant(&self, mut lease: NewLease) -> Reply {
        // P83 (protocol level), P111 (a lease with its lock).
        if self.repeated_grants.note(&lease) || self.group.state().borrow().level() < ProtocolLevel::V0_8 {
            lease.lock = None;
        }
        self.change(lease.to_request()).await
    }

    async fn keep_alive(&self, leases: Vec<LeaseId>) -> Result<Reply, Reply> {
        // Leases of other users are reported to the client as gone.
        let (own, mut gone) = self.own_leases(leases).await?;
        if gone.iter().any(|lease| self.group.lock_table().read().leases().get(*lease).is_some()) {
            self.principal.log_denial("renew the lease of another user");
        }
        // An empty renewal only checks the connection.
        if !own.is_empty() {
            gone.extend(self.requests.keep_alive(own).await.map_err(Reply::Error)?);
        }
        Ok(Reply::Kept(v1::LeasesKept { gone: gone.into_iter().map(|lease| lease.0).collect() }))
    }

    /// P89 (keys of leases): also a repeated request waits for the keys, and one for a lease that has expired.
    async fn revoke(&self, number: u64, lease: LeaseId, with_progress: bool) -> Reply {
        let reply = match self.own_leases(vec![lease]).await {
            Ok((own, _)) if own.is_empty() => messages::done(&Done::Revoked(false)),
            Ok(_) => self.change(coordination::Request::Revoke(lease)).await,
            Err(reply) => reply,
        };
        let (table, mut changes) = (self.group.lock_table(), self.group.lock_table().watch_leftovers());
        let leftover = || table.read().key_places().leftover_of(lease);
        let (&Reply::Revoked(revoked), Some(partition)) = (&reply, leftover()) else { return reply };
        let keys_gone = async { while leftover().is_some() && changes.changed().await.is_ok() {} };
        if with_progress {
            self.send(number, Reply::Revoked(v1::LeaseRevoked { keys_remain: true, ..revoked })).await;
            keys_gone.await;
        } else if tokio::time::timeout(KEYS_WAIT_MAX, keys_gone).await.is_err() {
            let partition = leftover().unwrap_or(partition);
            let why = format!("lease {lease} has ended, but {partition} may still have keys of it; see dhtctl status");
            return Reply::Error(error(ErrorCode::Unknown, why));
        }
        reply
    }

    async fn change(&self, request: coordination::Request) -> Reply {
        match self.requests.submit(request).await {
            Ok(Ok(done)) => messages::done(&done),
            Ok(Err(refusal)) => refused(&refusal),
            Err(why) => Reply::Error(why),
        }
    }

    /// Runs in a task of its own, so that a client can't keep the command out of the audit log by disconnecting.
    async fn retire_tokens(&self, through: FencingToken) -> Reply {
        let stream = self.clone();
        let retiring = tokio::spawn(async move {
            let reply = stream.change(coordination::Request::RetireTokens(through)).await;
            let outcome = if let Reply::Error(error) = &reply { Err(error.message.as_str()) } else { Ok(()) };
            stream.principal.log_command(&format!("retire fencing tokens through {}", through.0), outcome);
            reply
        });
        // An error means that this member is stopping.
        retiring.await.unwrap_or_else(|_| Reply::Error(no_leader()))
    }

    /// Takes a lock, and waits for it if the client wants that.
    async fn acquire(&self, number: u64, acquire: Acquire) -> Reply {
        let level = self.group.state().borrow().level();
        let request = match acquire.to_request(level) {
            Ok(request) => request,
            Err(refusal) => return refused(&refusal),
        };
        let (name, lease, claim_number) = (acquire.name, acquire.claim.lease, acquire.claim.number);
        // This begins before the claim is queued, so that no change is missed.
        let mut changes = self.group.lock_table().watch(&name);
        match self.requests.submit(request).await {
            Ok(Ok(Done::Queued { ahead })) => self.send(number, messages::done(&Done::Queued { ahead })).await,
            Ok(Ok(Done::Held(token))) => return messages::held(self.group.lock_table(), token, lease),
            Ok(Ok(done)) => return messages::done(&done),
            Ok(Err(Refusal::Late)) => return messages::late(self.group.lock_table(), &name, lease),
            Ok(Err(refusal)) => return refused(&refusal),
            Err(why) => return Reply::Error(why),
        }
        loop {
            match claim_state(self.group.lock_table(), &name, lease, claim_number) {
                ClaimState::Holds(token) => return messages::held(self.group.lock_table(), token, lease),
                ClaimState::Waits => {}
                ClaimState::LeaseEnded => return refused(&Refusal::NoLease(lease)),
                ClaimState::Replaced => return refused(&Refusal::Late),
            }
            if changes.changed().await.is_err() {
                changes = self.group.lock_table().watch(&name);
            }
        }
    }

    /// Makes sure that this member leads, and that everything committed before is applied here.
    async fn catch_up(&self) -> Result<(), Reply> {
        self.group.read_barrier().await.map_err(|_| Reply::Error(no_leader()))
    }

    async fn list_leases(&self, number: u64, wanted: Option<LeaseId>) -> Reply {
        if let Err(reply) = self.catch_up().await {
            return reply;
        }
        let ids: Vec<LeaseId> = match wanted {
            Some(lease) => vec![lease],
            None => self.group.lock_table().read().leases().iter().map(|(id, _)| id).collect(),
        };
        let (ids, _) = permissions::own_leases(&self.principal, ids, self.group.lock_table());
        let page = |ids: &[LeaseId], last| {
            let mut leases: Vec<_> =
                ids.iter().filter_map(|id| lease_info(&self.group, &self.lease_expiry, *id)).collect();
            leases.iter_mut().for_each(|lease| permissions::retain_locks(&self.principal, &mut lease.locks));
            Reply::Leases(v1::LeaseList { leases, last })
        };
        self.list(number, &ids, page).await
    }

    async fn list_locks(&self, number: u64, wanted: Option<String>) -> Reply {
        if let Err(reply) = self.catch_up().await {
            return reply;
        }
        let mut names: Vec<String> = match wanted {
            Some(name) => vec![name],
            None => self.group.lock_table().read().locks().iter().map(|(name, _)| name.to_owned()).collect(),
        };
        permissions::retain_locks(&self.principal, &mut names);
        let page = |names: &[String], last| {
            let locks = names.iter().filter_map(|name| lock_info(self.group.lock_table(), name)).collect();
            Reply::Locks(v1::LockList { locks, last })
        };
        self.list(number, &names, page).await
    }

    /// Sends a list page by page, and returns the last page.
    async fn list<T>(&self, number: u64, items: &[T], page: impl Fn(&[T], bool) -> Reply) -> Reply {
        let mut rest = items;
        while let Some((items, more)) = rest.split_at_checked(PAGE_LENGTH).filter(|(_, more)| !more.is_empty()) {
            self.send(number, page(items, false)).await;
            rest = more;
        }
        page(rest, true)
    }

    /// Reports the lock's holder now and after every change, until the client stops observing.
    async fn observe(&self, number: u64, name: &str) -> Reply {
        let mut changes = self.group.lock_table().watch(name);
        if let Err(reply) = self.catch_up().await {
            return reply;
        }
        let mut reported = None;
        loop {
            let holder = holder(self.group.lock_table(), name);
            let token = holder.as_ref().map(|holder| holder.token);
            if reported != Some(token) {
                reported = Some(token);
                self.send(number, Reply::Observed(v1::LockObserved { holder })).await;
            }
            if changes.changed().await.is_err() {
                changes = self.group.lock_table().watch(name);
            }
        }
    }
}

/// What has become of a claim that was queued.
enum ClaimState {
    Holds(FencingToken),
    Waits,
    LeaseEnded,
    /// The client has made a newer claim, or has given this one up.
    Replaced,
}

fn claim_state(table: &LockTable, name: &str, lease: LeaseId, number: u64) -> ClaimState {
    let table = table.read();
    match table.locks().token_of(name, lease, number) {
        Some(token) => ClaimState::Holds(token),
        None if table.locks().place_of(name, lease, number).is_some() => ClaimState::Waits,
        None if table.leases().get(lease).is_none() => ClaimState::LeaseEnded,
        None => ClaimState::Replaced,
    }
}
