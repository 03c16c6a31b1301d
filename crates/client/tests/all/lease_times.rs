//! From when a client counts its lease, if answers are lost or late.

use crate::fake_servers::{FakeServer, run};
use client::{Coordination, Lease};
use futures::StreamExt;
use futures::stream::BoxStream;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;
use tonic::{Response, Status, Streaming};
use wire::v1::coordination_reply::Reply;
use wire::v1::coordination_request::Request;
use wire::v1::{self, CoordinationReply, CoordinationRequest};

/// What becomes of a grant or a renewal.
#[derive(Clone, Copy, Debug)]
enum Fate {
    Answered,
    RequestLost,
    AnswerLost,
    /// The leases have ended before it arrives.
    TooLate,
}

/// Counts as a viewleader does: from the first copy of a grant, and from each renewal.
#[derive(Default)]
struct Ledger {
    /// After these, all requests are answered.
    fates: VecDeque<Fate>,
    /// By the lease's ID, which is the counter of its grant.
    counted_from: BTreeMap<u64, Instant>,
    last_grant_at: Option<Instant>,
}

impl Ledger {
    fn answer(&mut self, CoordinationRequest { number, request }: CoordinationRequest) -> Option<CoordinationReply> {
        let fate = self.fates.pop_front().unwrap_or(Fate::Answered);
        match fate {
            Fate::RequestLost => return None,
            Fate::TooLate => self.counted_from.clear(),
            Fate::Answered | Fate::AnswerLost => {}
        }
        let now = Instant::now();
        let reply = match request.unwrap() {
            Request::Grant(grant) => {
                self.counted_from.entry(grant.counter).or_insert(now);
                self.last_grant_at = Some(now);
                Reply::Granted(v1::LeaseGranted { lease: grant.counter, ttl_ms: grant.ttl_ms, token: 0 })
            }
            Request::Keep(v1::KeepLeases { leases }) => {
                let (alive, gone): (Vec<_>, _) = leases.into_iter().partition(|id| self.counted_from.contains_key(id));
                self.counted_from.extend(alive.into_iter().map(|id| (id, now)));
                Reply::Kept(v1::LeasesKept { gone })
            }
            _ => Reply::Revoked(v1::LeaseRevoked { was_alive: true, keys_remain: false }),
        };
        (!matches!(fate, Fate::AnswerLost)).then_some(CoordinationReply { number, reply: Some(reply) })
    }
}

#[derive(Clone, Default)]
struct Leader(Arc<Mutex<Ledger>>);

#[tonic::async_trait]
impl v1::coordination_server::Coordination for Leader {
    type CoordinateStream = BoxStream<'static, Result<CoordinationReply, Status>>;

    async fn coordinate(
        &self,
        requests: tonic::Request<Streaming<CoordinationRequest>>,
    ) -> Result<Response<Self::CoordinateStream>, Status> {
        let ledger = self.0.clone();
        let answer = move |request: Result<CoordinationRequest, Status>| {
            ledger.lock().unwrap().answer(request?).ok_or_else(|| Status::unavailable("the link broke"))
        };
        Ok(Response::new(requests.into_inner().map(answer).boxed()))
    }
}

async fn grant(fates: &[Fate], ttl: Duration) -> (Lease, Leader, FakeServer) {
    let leader = Leader::default();
    leader.0.lock().unwrap().fates.extend(fates);
    let service = v1::coordination_server::CoordinationServer::new(leader.clone());
    let server = run(tonic::transport::Server::builder().add_service(service));
    let coordination = Coordination::new(std::slice::from_ref(&server.address), Duration::from_secs(60)).unwrap();
    (coordination.grant(ttl).await.unwrap(), leader, server)
}

/// Takes the margin for the speed of clocks off, which would hide a short delay.
fn counted_from(lease: &Lease) -> Option<Instant> {
    Some(lease.valid_until()? + lease.ttl() / 20 - lease.ttl())
}

/// Guards against two holders of a lock: the client counted from its last attempt, and the viewleader from the first.
#[tokio::test]
async fn a_client_never_counts_from_later_than_the_leader() {
    const FATES: [Fate; 3] = [Fate::Answered, Fate::RequestLost, Fate::AnswerLost];
    let orders = (0..27).map(|order| [FATES[order % 3], FATES[order / 3 % 3], FATES[order / 9]]);
    // With the short TTL, one lost message makes a grant slow.
    let runs = orders.flat_map(|fates| [60, 600_000].map(|ttl_ms| (fates, Duration::from_millis(ttl_ms))));
    let checks = futures::stream::iter(runs).for_each_concurrent(8, async |(fates, ttl)| {
        let (lease, leader, _server) = grant(&fates, ttl).await;
        let by_client = counted_from(&lease).unwrap();
        assert!(by_client <= leader.0.lock().unwrap().counted_from[&lease.id().0], "{fates:?}, {ttl:?}");
    });
    checks.await;
}

/// Guards against a lease that is lost from its start, because its grant had to wait for an election.
#[tokio::test]
async fn a_slow_grant_gives_a_fresh_lease() {
    let (lease, leader, _server) = grant(&[Fate::AnswerLost; 3], Duration::from_millis(60)).await;
    assert!(counted_from(&lease) >= leader.0.lock().unwrap().last_grant_at);
}

#[tokio::test]
async fn a_lease_that_ends_during_its_grant_is_replaced() {
    let (lease, leader, _server) =
        grant(&[Fate::AnswerLost, Fate::Answered, Fate::TooLate], Duration::from_millis(60)).await;
    assert!(leader.0.lock().unwrap().counted_from.contains_key(&lease.id().0));
}
