//! How many round trips between the members a request takes. Simulated time counts them exactly, also on a busy machine.

use crate::simulated_elections::agreed_leader;
use crate::support::register;
use crate::support::simulated_group::{self, Deafness, MEMBERS, address, channel};
use crate::support::turmoil_network::Random;
use futures::future::join_all;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Streaming;
use tonic::transport::Channel;
use types::ProtocolLevel;
use wire::v1;
use wire::v1::coordination_client::CoordinationClient;
use wire::v1::coordination_reply::Reply;
use wire::v1::coordination_request::Request;
use wire::v1::leader_message::Message as ToNode;
use wire::v1::leaders_client::LeadersClient;
use wire::v1::node_message::Message as FromNode;
use wire::v1::raft_client::RaftClient;

const ROUND_TRIP: Duration = Duration::from_millis(100);
/// It is next to each member.
const CLIENT: &str = "client";

struct Zones {
    leader: usize,
    channels: [Channel; 3],
    sessions: Vec<Session>,
}

struct Session {
    to: mpsc::UnboundedSender<v1::NodeMessage>,
    from: Streaming<v1::LeaderMessage>,
}

impl Session {
    fn send(&self, message: FromNode) {
        self.to.send(v1::NodeMessage { message: Some(message) }).unwrap();
    }

    /// The first message that `pick` takes.
    async fn next<T>(&mut self, pick: impl Fn(ToNode) -> Option<T>) -> T {
        loop {
            if let Some(found) = pick(self.from.message().await.unwrap().unwrap().message.unwrap()) {
                return found;
            }
        }
    }
}

impl Zones {
    /// A cluster whose three nodes announce this level.
    async fn new(level: ProtocolLevel) -> Zones {
        let ((leader, _), channels) = (agreed_leader().await, MEMBERS.map(|member| channel(&address(member))));
        sleep(10 * ROUND_TRIP).await;
        let mut sessions = Vec::new();
        for nonce in 1..=3 {
            let (to, messages) = mpsc::unbounded_channel();
            let mut leaders = LeadersClient::new(channels[leader].clone());
            let from = leaders.session(UnboundedReceiverStream::new(messages)).await.unwrap().into_inner();
            let mut session = Session { to, from };
            let node = register(nonce, &format!("{CLIENT}:{nonce}"));
            session.send(FromNode::Register(v1::Register { protocol_level: level.0, ..node }));
            session.next(|message| matches!(message, ToNode::Registered(_)).then_some(())).await;
            sessions.push(session);
        }
        sleep(10 * ROUND_TRIP).await;
        Zones { leader, channels, sessions }
    }

    async fn ask(&self, request: Request) -> Reply {
        let request = v1::CoordinationRequest { number: 1, request: Some(request) };
        let requests = tokio_stream::iter([request]).chain(tokio_stream::pending());
        let mut client = CoordinationClient::new(self.channels[self.leader].clone());
        client.coordinate(requests).await.unwrap().into_inner().message().await.unwrap().unwrap().reply.unwrap()
    }

    async fn grant(&self, request: v1::GrantLease) -> v1::LeaseGranted {
        match self.ask(Request::Grant(request)).await {
            Reply::Granted(granted) => granted,
            other => panic!("{other:?}"),
        }
    }

    async fn voucher(&self, question: u64) -> v1::LeaderVoucher {
        let mut follower = RaftClient::new(self.channels[(self.leader + 1) % 3].clone());
        let body = follower.vouch(v1::LeaderVoucherRequest {}).await.unwrap().into_inner();
        v1::LeaderVoucher { question, body: Some(body) }
    }

    /// Asks about a token, and sends the voucher after the question. Returns whether the leader was confirmed.
    async fn question(&mut self, number: u64, voucher: v1::LeaderVoucher) -> bool {
        let session = &mut self.sessions[0];
        session.send(FromNode::GrantQuestion(v1::GrantQuestion { number, tokens: vec![1], leases: None }));
        session.send(FromNode::LeaderVoucher(voucher));
        session.next(|message| if let ToNode::GrantAnswer(it) = message { Some(it.confirmed) } else { None }).await
    }
}

fn simulate(level: ProtocolLevel, test: impl AsyncFnOnce(Zones) + 'static) {
    let directory = simulated_group::directory();
    // This seed has the fewest snapshots.
    let mut sim = simulated_group::start(3, &Random::new(3), directory.path(), &Deafness::default());
    sim.client(
        CLIENT,
        async move { Ok(timeout(600 * ROUND_TRIP, async { test(Zones::new(level).await).await }).await?) },
    );
    for place in 0..3 {
        sim.set_link_latency(MEMBERS[place], MEMBERS[(place + 1) % 3], ROUND_TRIP / 2);
        sim.set_link_latency(MEMBERS[place], CLIENT, Duration::ZERO);
    }
    sim.run().unwrap();
}

fn with_lock(counter: u64) -> v1::GrantLease {
    let lock = Some(v1::FreeLock { name: format!("lock {counter}"), client: "ann".into(), ..Default::default() });
    v1::GrantLease { client: 1, counter, ttl_ms: 60_000, lock, repeated: false }
}

async fn round_trips(call: impl Future<Output = ()>) -> f64 {
    let began = Instant::now();
    call.await;
    began.elapsed().div_duration_f64(ROUND_TRIP)
}

/// Makes 16 calls, each of which begins while others are under way.
async fn assert_each_takes_one_round_trip(call: impl AsyncFn(u32)) {
    let calls = (1..=16).map(async |number| {
        sleep(ROUND_TRIP / 7 * number).await;
        round_trips(call(number)).await
    });
    let taken = join_all(calls).await;
    assert!(taken.iter().all(|trips| (1.0..1.15).contains(trips)), "{taken:?}");
}

/// Guards against a commit that waits for the one before or for its notice, and a read that waits for an earlier heartbeat.
#[test]
fn no_request_waits_for_another() {
    simulate(ProtocolLevel::V0_8, async |zones| {
        assert_each_takes_one_round_trip(async |number| {
            assert_ne!(zones.grant(with_lock(number.into())).await.token, 0);
        })
        .await;
        let list =
            async |_| assert!(matches!(zones.ask(Request::ListLocks(Default::default())).await, Reply::Locks(_)));
        assert_each_takes_one_round_trip(list).await;

        let [leader, others @ ..] = [0, 1, 2].map(|step| MEMBERS[(zones.leader + step) % 3]);
        others.into_iter().for_each(|other| turmoil::partition(leader, other));
        let reply = zones.ask(Request::ListLocks(Default::default())).await;
        assert!(!matches!(reply, Reply::Locks(_)), "a leader without a majority has answered a read");
    });
}

/// P83 (protocol level). Guards against an entry that members of 0.7 can't read.
#[test]
fn a_lease_takes_no_lock_at_an_earlier_level() {
    simulate(ProtocolLevel::V0_7, async |zones| assert_eq!(zones.grant(with_lock(1)).await.token, 0));
}

/// P111 (a lease with its lock). Guards against a lock that is held for a TTL by a lease that no client knows.
#[test]
fn a_late_copy_of_a_grant_takes_no_lock() {
    simulate(ProtocolLevel::V0_8, async |zones| {
        let lease = zones.grant(v1::GrantLease { lock: None, repeated: true, ..with_lock(1) }).await.lease;
        zones.ask(Request::Revoke(v1::RevokeLease { lease, with_progress: false })).await;
        assert_eq!(zones.grant(with_lock(1)).await.token, 0);
    });
}

/// P86 (exact fences). Guards against a deposed leader that counts a voucher from before the question, or one for its successor.
#[test]
fn a_voucher_counts_only_for_its_leader_and_for_earlier_questions() {
    simulate(ProtocolLevel::V0_8, async |mut zones| {
        let first = zones.voucher(1).await;
        assert!(round_trips(async { assert!(zones.question(1, first.clone()).await) }).await < 0.15);
        assert!(round_trips(async { assert!(zones.question(2, first.clone()).await) }).await >= 1.0);

        // The follower's voucher as it would be in the next term. Its last three bytes are the term, the leader and `committed`.
        let mut newer = zones.voucher(3).await;
        let body = &mut newer.body.as_mut().unwrap().body;
        let (mut bytes, term_at) = (body.to_vec(), body.len() - 3);
        bytes[term_at] += 1;
        *body = bytes.into();
        assert!(round_trips(async { assert!(zones.question(3, newer).await) }).await >= 1.0);
    });
}

/// Guards against a round trip in which the node asks whether a new token was issued.
#[test]
fn a_distant_node_with_fenced_writes_hears_of_new_tokens() {
    simulate(ProtocolLevel::V0_8, async |mut zones| {
        zones.question(1, zones.voucher(1).await).await;
        let token = zones.grant(with_lock(1)).await.token;
        let is_news =
            |message| matches!(message, ToNode::FencingTokens(tokens) if tokens.issued == token).then_some(());
        assert!(round_trips(zones.sessions[0].next(is_news)).await < 0.15);
    });
}
