//! Leases while the leading viewleader is silent for a moment.

use crate::fake_servers::{FakeServer, run};
use client::Coordination;
use futures::StreamExt;
use futures::stream::BoxStream;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tonic::{Request, Response, Status, Streaming};
use types::LeaseId;
use wire::v1::coordination_reply::Reply;
use wire::v1::{self, CoordinationReply, CoordinationRequest};

/// Gives this reply to every request, except on its first streams.
struct Member {
    reply: Reply,
    silent_streams: usize,
    streams: AtomicUsize,
}

#[tonic::async_trait]
impl v1::coordination_server::Coordination for Member {
    type CoordinateStream = BoxStream<'static, Result<CoordinationReply, Status>>;

    async fn coordinate(
        &self,
        requests: Request<Streaming<CoordinationRequest>>,
    ) -> Result<Response<Self::CoordinateStream>, Status> {
        let (answers, reply) =
            (self.streams.fetch_add(1, Ordering::Relaxed) >= self.silent_streams, self.reply.clone());
        let requests = requests.into_inner().filter(move |_| std::future::ready(answers));
        let answer = move |request: Result<CoordinationRequest, Status>| {
            request.map(|request| CoordinationReply { number: request.number, reply: Some(reply.clone()) })
        };
        Ok(Response::new(requests.map(answer).boxed()))
    }
}

fn member(reply: Reply, silent_streams: usize) -> FakeServer {
    let member = Member { reply, silent_streams, streams: AtomicUsize::new(0) };
    run(tonic::transport::Server::builder().add_service(v1::coordination_server::CoordinationServer::new(member)))
}

/// Guards against a client that shuns its leader for three seconds, and loses its leases meanwhile.
#[tokio::test]
#[ignore = "slow: has a bound on time"]
async fn a_leader_that_answers_again_is_used_at_once() {
    let leader = member(Reply::Revoked(v1::LeaseRevoked { was_alive: true, keys_remain: false }), 2);
    let follower = member(Reply::NotLeader(v1::NotLeader { leader_address: leader.address.clone() }), 0);
    let coordination = Coordination::new(std::slice::from_ref(&follower.address), Duration::from_secs(10)).unwrap();
    let began = Instant::now();
    assert!(coordination.revoke(LeaseId(1)).await.unwrap());
    assert!(began.elapsed() < Duration::from_secs(3), "{:?}", began.elapsed());
}
