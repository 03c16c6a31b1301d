//! Messages that no honest client or member sends. They must not harm the group.

use crate::support::{Cluster, Member, Node, soon};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;
use tonic::transport::Channel;
use wire::v1;
use wire::v1::coordination_client::CoordinationClient;
use wire::v1::coordination_reply::Reply;
use wire::v1::coordination_request::Request;
use wire::v1::raft_client::RaftClient;

fn channel(member: &Member) -> Channel {
    Channel::from_shared(format!("http://{}", member.config.advertise)).unwrap().connect_lazy()
}

/// Guards against requests that are checked only after they are in the log. Together they were longer than a record of
/// the log may be, which ended the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_requests_do_not_reach_the_log() {
    const REQUESTS: u64 = 24;
    let cluster = Cluster::started(1);
    let leader = cluster.leader().await;
    let (to, requests) = mpsc::channel(1 + REQUESTS as usize);
    let name = "n".repeat(3 << 20);
    for number in 1..=REQUESTS {
        let acquire = v1::AcquireLock { name: name.clone(), client: "c".into(), claim: number, ..Default::default() };
        to.try_send(v1::CoordinationRequest { number, request: Some(Request::Acquire(acquire)) }).unwrap();
    }
    let grant = v1::GrantLease { client: 1, counter: 1, ttl_ms: 5_000, ..Default::default() };
    let number = REQUESTS + 1;
    to.try_send(v1::CoordinationRequest { number, request: Some(Request::Grant(grant)) }).unwrap();
    let mut client = CoordinationClient::new(channel(&cluster.members[leader]));
    let mut replies = client.coordinate(ReceiverStream::new(requests)).await.unwrap().into_inner();
    for _ in 1..=REQUESTS + 1 {
        let reply = soon("a reply", replies.message()).await.unwrap().expect("the leader goes on");
        match reply.reply.unwrap() {
            Reply::Refused(refused) => assert_eq!(refused.reason(), v1::coordination_refused::Reason::Invalid),
            Reply::Granted(_) => assert_eq!(reply.number, number),
            other => panic!("{other:?}"),
        }
    }
    let log = std::fs::read_dir(cluster.data_dir(leader).join("log")).unwrap();
    let log_bytes: u64 = log.map(|file| file.unwrap().metadata().unwrap().len()).sum();
    assert!(log_bytes < REQUESTS * name.len() as u64 / 2, "the log has {log_bytes} bytes");
}

/// A member's message in its encoding: the sender, its data directory, the receiver, and the content.
fn raft_message(from: u64, directory: u64, to: u64, content: impl serde::Serialize) -> v1::RaftBody {
    let body = postcard::to_extend(&(from, directory, to, content), vec![1]).unwrap();
    v1::RaftBody { body: body.into(), ..Default::default() }
}

/// Guards against a message with the highest possible term. Every later election needs a higher one, so the group would
/// never have a leader again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forged_term_does_not_prevent_elections() {
    type LogId = Option<((u64, u64), u64)>;
    let mut cluster = Cluster::started(3);
    let mut node = Node::new(1).await;
    drop(node.join(&cluster).await);
    let peers = cluster.members[0].config.peers.clone();
    // Member IDs count from 1. Anyone who can reach the members can ask for their data directories.
    let mut directories = Vec::new();
    for (to, member) in (1..).zip(&cluster.members) {
        let hello = raft_message(to % 3 + 1, 7, to, &peers);
        let answer = RaftClient::new(channel(member)).hello(hello).await.unwrap().into_inner();
        let ((_, directory), _): ((u64, u64), _) = postcard::take_from_bytes(&answer.body[1..]).unwrap();
        directories.push(directory);
    }
    for (to, member) in (1..).zip(&cluster.members) {
        let from = to % 3 + 1;
        for term in [u64::MAX, u64::MAX - 1] {
            let (prev, commit): (LogId, LogId) = (None, None);
            let append = (((term, from), true), prev, Vec::<()>::new(), commit);
            let forged = raft_message(from, directories[from as usize - 1], to, append);
            let refused = RaftClient::new(channel(member)).append_entries(forged).await.unwrap_err();
            assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
        }
    }
    let leader = cluster.leader().await;
    cluster.members[leader].kill().await;
    // The others elect another leader, and it commits a registration.
    drop(node.join(&cluster).await);
}
