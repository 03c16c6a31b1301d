//! The Lock and Election services. Their state is in the namespace's keys, so a call that waits can be repeated at any front.

use super::call::{Call, Encoded, Incoming, Method, Output};
use super::service::Service;
use super::watch_stream::WatchStream;
use crate::api::election::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use crate::api::event::EventType;
use crate::api::lock::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use crate::api::watch_create_request::FilterType;
use crate::api::watch_request::RequestUnion;
use crate::api::{DeleteRangeRequest, Event, KeyValue, WatchCreateRequest, WatchRequest, header};
use crate::machine::{Draft, Joined, Next, Place, Queue, Rights, Ticket, Withdrawal, checks};
use crate::namespace::Snapshot;
use crate::refusal::Refusal;
use crate::server::limits::permits::Permit;
use bytes::Bytes;
use futures::{StreamExt, stream};
use prost::Message;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::sleep;

/// As in etcd, a caller without a lease gets one with this TTL.
const DEFAULT_TTL_S: i64 = 60;
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long other calls with the same lease have to secure a key that is offered to them.
const OFFER_LASTS: Duration = Duration::from_secs(1);
/// The time that an answer may need to reach its client.
const ANSWER_TIME: Duration = Duration::from_millis(50);
/// What a waiting call takes, with its stream and its task. It counts toward the memory for watchers.
const WAITER_BYTES: usize = 12 << 10;

/// A call that waits in a queue. If it is dropped before its turn, it withdraws its key.
struct Waiter {
    service: Arc<Service>,
    call: Arc<Call>,
    ticket: Ticket,
    /// Whether a commit may have the join. The writer sets it, because the call may be dropped before it learns of the commit.
    may_have_joined: Arc<AtomicBool>,
    /// It lasts until the call's turn, or the end of its withdrawal.
    room: Option<Permit>,
}

/// The state in which a call looks at its queue.
#[derive(Clone, Copy)]
enum Look {
    /// P57 (etcd's locks): the call's own commit has just shown that the front's state is current.
    AfterJoin,
    AfterHeadRead,
}

/// A watch that the front keeps for a call, with that call's rights.
struct Events {
    stream: WatchStream,
    unread: VecDeque<Event>,
}

impl Service {
    /// Returns when it is the caller's turn.
    pub(super) async fn queue_up(self: Arc<Self>, call: Arc<Call>, request: Incoming) -> Result<Encoded, Refusal> {
        if call.method == Method::Lock { self.lock(call, request).await } else { self.campaign(call, request).await }
    }

    async fn lock(self: Arc<Self>, call: Arc<Call>, request: Incoming) -> Result<Encoded, Refusal> {
        let LockRequest { name, lease } = request.decode()?;
        let mut waiter = Waiter::new(&self, &call, &name, lease).await?;
        let (joined, namespace_id) = waiter.join(None).await?;
        // A waiting call must not keep its memory for requests.
        drop(name);
        drop(request);
        let (place, revision, namespace_id) = waiter.wait_for_turn(joined, namespace_id).await?;
        Ok(self.encode(&call, LockResponse { header: header(revision), key: place.key }, namespace_id).await)
    }

    async fn campaign(self: Arc<Self>, call: Arc<Call>, request: Incoming) -> Result<Encoded, Refusal> {
        let CampaignRequest { name, lease, value } = request.decode()?;
        let mut waiter = Waiter::new(&self, &call, &name, lease).await?;
        let (joined, namespace_id) = waiter.join(Some(value)).await?;
        // A waiting call must not keep its memory for requests.
        drop(name);
        drop(request);
        let revision = joined.revision;
        let (place, _, namespace_id) = waiter.wait_for_turn(joined, namespace_id).await?;
        let name = waiter.ticket.queue.name();
        let leader = LeaderKey { name, key: place.key, rev: place.create_revision, lease: waiter.ticket.lease };
        Ok(self.encode(&call, CampaignResponse { header: header(revision), leader: Some(leader) }, namespace_id).await)
    }

    pub(super) async fn unlock(&self, call: &Call, request: UnlockRequest) -> Result<Encoded, Refusal> {
        let delete = DeleteRangeRequest { key: request.key, ..DeleteRangeRequest::default() };
        checks::delete(&delete)?;
        self.write(call, false, move |draft, rights| {
            rights.delete(&delete)?;
            Ok(UnlockResponse { header: draft.delete(&delete)?.header })
        })
        .await
    }

    pub(super) async fn proclaim(&self, call: &Call, request: ProclaimRequest) -> Result<Encoded, Refusal> {
        let (place, lease) = place_of(request.leader)?;
        self.write(call, false, move |draft, rights| {
            place.proclaim(draft, rights, lease, &request.value)?;
            Ok(ProclaimResponse { header: header(draft.state.revision) })
        })
        .await
    }

    pub(super) async fn resign(&self, call: &Call, request: ResignRequest) -> Result<Encoded, Refusal> {
        let (place, _) = place_of(request.leader)?;
        self.write(call, false, move |draft, rights| {
            place.leave(draft, rights)?;
            Ok(ResignResponse { header: header(draft.state.revision) })
        })
        .await
    }

    pub(super) async fn leader(&self, call: &Call, request: LeaderRequest) -> Result<Encoded, Refusal> {
        let (leader, revision, namespace_id) = self.first_in(call, &Queue::named(&request.name)).await?;
        let leader = leader.ok_or(Refusal::NobodyElected)?;
        let response = LeaderResponse { header: header(revision), kv: Some(leader) };
        Ok(self.encode(call, response, namespace_id).await)
    }

    /// The first key in the queue, the revision at which it was read, and the namespace's ID.
    async fn first_in(&self, call: &Call, queue: &Queue) -> Result<(Option<KeyValue>, i64, u64), Refusal> {
        let queue = queue.clone();
        let (first, at, _permit) =
            self.evaluate_read(call, true, move |draft, rights| queue.first(draft, rights)).await?;
        Ok((first, at.state.revision, at.head.id))
    }

    /// Sends the leader, each of its proclamations, and then the same of the next leader.
    pub(super) fn observe(self: Arc<Self>, call: Arc<Call>, request: &LeaderRequest) -> Output {
        let observer = Observer { service: self, call, queue: Queue::named(&request.name), followed: None };
        stream::try_unfold(observer, |mut observer| async {
            let (leader, revision, namespace_id) = Box::pin(observer.next()).await?;
            let Observer { service, call, .. } = &observer;
            service.wait_for_rates().await?;
            service.check(call, call.method.needs())?;
            let answer =
                service.encode(call, LeaderResponse { header: header(revision), kv: Some(leader) }, namespace_id).await;
            Ok(Some((answer, observer)))
        })
        .boxed()
    }
}

/// The place that a `LeaderKey` names, and its lease.
fn place_of(leader: Option<LeaderKey>) -> Result<(Place, i64), Refusal> {
    let LeaderKey { key, rev, lease, .. } = leader.ok_or(Refusal::LeaderMissing)?;
    Ok((Place { key, create_revision: rev }, lease))
}

impl Waiter {
    async fn new(service: &Arc<Service>, call: &Arc<Call>, name: &[u8], lease: i64) -> Result<Waiter, Refusal> {
        let room = service.limits.watchers(WAITER_BYTES)?;
        let lease = match lease {
            0 => {
                let granted = service.namespace.new_id().cast_signed();
                service.commit_write(call, false, move |draft, _| draft.grant(granted, DEFAULT_TTL_S)).await?;
                granted
            }
            given => given,
        };
        Ok(Waiter {
            service: service.clone(),
            call: call.clone(),
            ticket: Ticket { queue: Queue::named(name), lease, caller: service.namespace.new_id().cast_signed() },
            may_have_joined: Arc::default(),
            room: Some(room),
        })
    }

    /// Also returns the namespace's ID.
    async fn join(&mut self, value: Option<Bytes>) -> Result<(Joined, u64), Refusal> {
        let ticket = self.ticket.clone();
        let may_have_joined = self.may_have_joined.clone();
        let join = move |draft: &mut Draft, rights: &Rights| {
            let joined = ticket.join(draft, rights, value.as_ref())?;
            may_have_joined.store(true, Ordering::Relaxed);
            Ok(joined)
        };
        let outcome = self.service.commit_write(&self.call, false, join).await;
        // Nothing was written, and the client may try for as long as the disks are full.
        if matches!(outcome, Err(Refusal::StoreFull)) {
            self.room = None;
        }
        outcome.map(|(joined, at, _)| (joined, at.head.id))
    }

    /// Returns its place, a revision at which that was first, and the namespace's ID.
    async fn wait_for_turn(&mut self, joined: Joined, namespace_id: u64) -> Result<(Place, i64, u64), Refusal> {
        let mut turn = joined.has_turn.then_some((joined.revision, namespace_id));
        let mut look = Look::AfterJoin;
        loop {
            if let Some((revision, namespace_id)) = turn {
                self.room = None;
                return Ok((joined.place, revision, namespace_id));
            }
            match self.advance(&joined.place, look).await {
                Ok(advanced) => turn = advanced,
                // An error would cost the caller its place.
                Err(refusal) if refusal.is_transient() => sleep(RETRY_PAUSE).await,
                Err(refusal) => return Err(refusal),
            }
            look = Look::AfterHeadRead;
        }
    }

    /// A client can miss an answer just before its deadline, and then holds the lock unknowingly. So the call waits until the client
    /// has cancelled it. Returns whether it has waited.
    async fn outwait_near_deadline(&self) -> bool {
        let Some((arrived, timeout)) = self.call.timeout else { return false };
        let doubtful = timeout - ANSWER_TIME.min(timeout / 10)..timeout.saturating_add(ANSWER_TIME);
        let elapsed = arrived.elapsed();
        if doubtful.contains(&elapsed) {
            sleep(doubtful.end - elapsed).await;
        }
        doubtful.contains(&elapsed)
    }

    /// If it is the call's turn: the revision, and the namespace's ID. Otherwise it waits until that may have changed.
    async fn advance(&self, place: &Place, look: Look) -> Result<Option<(i64, u64)>, Refusal> {
        let (next, revision, namespace_id) = self.next(place, look).await?;
        if !matches!(next, Next::WaitBehind(_)) && self.outwait_near_deadline().await {
            return Ok(None);
        }
        let ahead = match next {
            Next::TakeTurn => return Ok(Some((revision, namespace_id))),
            Next::Secure => return Box::pin(self.secure(place)).await,
            Next::WaitBehind(ahead) => ahead,
        };
        let changes_of = |key| WatchCreateRequest { key, start_revision: revision + 1, ..Default::default() };
        let deletion = WatchCreateRequest { filters: vec![FilterType::Noput.into()], ..changes_of(ahead) };
        let mut events = Events::new(&self.service, [deletion, changes_of(place.key.clone())])?;
        events.next(&self.service, &self.call).await?;
        Ok(None)
    }

    async fn next(&self, place: &Place, look: Look) -> Result<(Next, i64, u64), Refusal> {
        let (ticket, place) = (self.ticket.clone(), place.clone());
        let next = move |draft: &mut Draft, rights: &Rights| ticket.next(draft, rights, &place);
        let (next, at, _permit) = match look {
            Look::AfterJoin => self.service.evaluate_published(&self.call, true, next).await?,
            Look::AfterHeadRead => self.service.evaluate_read(&self.call, true, next).await?,
        };
        Ok((next, at.state.revision, at.head.id))
    }

    async fn secure(&self, place: &Place) -> Result<Option<(i64, u64)>, Refusal> {
        let (ticket, place) = (self.ticket.clone(), place.clone());
        let write = self.service.commit_write(&self.call, false, move |draft, _| ticket.secure(draft, &place));
        let (has_turn, at, _) = write.await?;
        Ok(has_turn.then_some((at.state.revision, at.head.id)))
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        if let Some(room) = self.room.take() {
            tokio::spawn(withdraw(self.service.clone(), self.ticket.clone(), self.may_have_joined.clone(), room));
        }
    }
}

/// It outlasts an outage of any length.
async fn withdraw(service: Arc<Service>, ticket: Ticket, may_have_joined: Arc<AtomicBool>, _room: Permit) {
    let has_written = may_have_joined.clone();
    let attempt = move |draft: &mut Draft, _: &_| {
        if has_written.load(Ordering::Relaxed) { ticket.withdraw(draft) } else { Ok(Withdrawal::Done) }
    };
    loop {
        match service.namespace.write(attempt.clone()).await.map(|(withdrawal, _)| withdrawal) {
            Ok(Withdrawal::Offered) => sleep(OFFER_LASTS).await,
            Err(refusal) if refusal.is_transient() && may_have_joined.load(Ordering::Relaxed) => {
                sleep(RETRY_PAUSE).await;
            }
            Ok(Withdrawal::Done) | Err(_) => return,
        }
    }
}

struct Observer {
    service: Arc<Service>,
    call: Arc<Call>,
    queue: Queue,
    /// The events of the leader that was sent last, and the namespace's ID.
    followed: Option<(Events, u64)>,
}

impl Observer {
    /// The leader's key, its revision, and the namespace's ID.
    async fn next(&mut self) -> Result<(KeyValue, i64, u64), Refusal> {
        let Observer { service, call, queue, followed } = self;
        if let Some((events, namespace_id)) = followed
            && let Some(proclaimed) = events.next(service, call).await?.and_then(written)
        {
            let revision = proclaimed.mod_revision;
            return Ok((proclaimed, revision, *namespace_id));
        }
        let (leader, revision, namespace_id) = loop {
            let (first, revision, namespace_id) = service.first_in(call, queue).await?;
            if let Some(first) = first {
                break (first, revision, namespace_id);
            }
            let all = WatchCreateRequest {
                key: queue.prefix.clone(),
                range_end: queue.end.clone(),
                start_revision: revision + 1,
                ..WatchCreateRequest::default()
            };
            let event = Events::new(service, [all])?.next(service, call).await?;
            if let Some(first) = event.and_then(written) {
                let revision = first.mod_revision;
                break (first, revision, namespace_id);
            }
        };
        let own = WatchCreateRequest { key: leader.key.clone(), start_revision: revision + 1, ..Default::default() };
        *followed = Some((Events::new(service, [own])?, namespace_id));
        Ok((leader, revision, namespace_id))
    }
}

/// `None` for a deletion.
fn written(event: Event) -> Option<KeyValue> {
    if event.r#type() == EventType::Put { event.kv } else { None }
}

impl Events {
    fn new(service: &Service, watchers: impl IntoIterator<Item = WatchCreateRequest>) -> Result<Events, Refusal> {
        let mut requests = Vec::new();
        for watcher in watchers {
            let bytes = WatchRequest { request_union: Some(RequestUnion::CreateRequest(watcher)) }.encode_to_vec();
            requests.push(Ok(Incoming { _room: service.limits.request(bytes.len())?, bytes: bytes.into() }));
        }
        let input = stream::iter(requests).boxed();
        let stream = WatchStream::new(&service.namespace, input, service.counters.watchers.clone());
        Ok(Events { stream, unread: VecDeque::new() })
    }

    /// `None` if a watcher has ended, because its revision was compacted, its rights were taken away, or memory is short.
    async fn next(&mut self, service: &Service, call: &Call) -> Result<Option<Event>, Refusal> {
        let rights = |at: &Snapshot| service.rights(call, call.method.needs(), at);
        while self.unread.is_empty() {
            let (response, ..) = self.stream.next(&service.namespace, &service.limits, &rights).await?;
            if response.canceled {
                // A watcher that is refused would be refused again at once.
                if response.created {
                    sleep(RETRY_PAUSE).await;
                }
                return Ok(None);
            }
            self.unread.extend(response.events);
        }
        Ok(self.unread.pop_front())
    }
}
