//! Users, as the viewleaders keep them: who may change the cluster, and whose the leases and locks are.

use crate::support::{Cluster, Member, Node, await_audit_line, soon};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_stream::StreamExt;
use tonic::Code;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use types::access::token::TOKEN_BYTES;
use types::access::{Permissions, Sender, Token, UserChange};
use types::{ErrorCode, Operation};
use wire::sender::signed;
use wire::v1;
use wire::v1::coordination_client::CoordinationClient;
use wire::v1::coordination_reply::Reply;
use wire::v1::coordination_request::Request;
use wire::v1::identity_client::IdentityClient;
use wire::v1::leader_message::Message as ToNode;
use wire::v1::leaders_client::LeadersClient;

fn token(byte: u8) -> Token {
    Token::from_random([byte; TOKEN_BYTES])
}

fn as_user(secret: u8) -> Sender {
    Sender::Token(token(secret))
}

async fn operate(member: &Member, sender: &Sender, operation: &Operation) -> Result<u64, String> {
    let request = signed(sender, v1::OperateRequest::from(operation));
    match member.client().operate(request).await {
        Ok(reply) => match reply.into_inner() {
            v1::OperateReply { error: None, epoch } => Ok(epoch),
            v1::OperateReply { error: Some(error), .. } => Err(error.message),
        },
        Err(status) => Err(status.message().to_owned()),
    }
}

/// Returns the epoch of the change.
async fn add(member: &Member, by: &Sender, name: &str, permissions: &[&str], secret: u8) -> u64 {
    let grants = permissions.iter().flat_map(|word| {
        let permissions: Permissions = word.parse().unwrap();
        permissions.grants().cloned().collect::<Vec<_>>()
    });
    let token = Some(token(secret).hash());
    let change = UserChange::Add { name: name.into(), permissions: grants.collect(), token };
    operate(member, by, &Operation::ChangeUser(change)).await.unwrap()
}

/// Sends one request, and returns its last answer.
async fn ask(member: &Member, sender: &Sender, request: Request) -> Reply {
    let address = format!("http://{}", member.config.advertise);
    let channel = tonic::transport::Channel::from_shared(address).unwrap().connect_lazy();
    let request = v1::CoordinationRequest { number: 1, request: Some(request) };
    let requests = tokio_stream::iter([request]).chain(tokio_stream::pending());
    let mut client = CoordinationClient::new(channel);
    let mut replies = client.coordinate(signed(sender, requests)).await.unwrap().into_inner();
    soon("an answer", replies.message()).await.unwrap().unwrap().reply.unwrap()
}

fn is_denied(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(error) if ErrorCode::from_number(error.code) == ErrorCode::Refused)
}

fn acquire(name: &str, lease: u64) -> Request {
    Request::Acquire(v1::AcquireLock {
        name: name.into(),
        client: "c".into(),
        lease,
        claim: 1,
        bound: true,
        ..Default::default()
    })
}

fn grant_with(lock: &str) -> Request {
    let lock = Some(v1::FreeLock { name: lock.into(), client: "c".into(), ..Default::default() });
    Request::Grant(v1::GrantLease { client: 2, counter: 1, ttl_ms: 60_000, lock, repeated: false })
}

/// Guards against users who end the leases of others, and with them keys and locks, or who learn the names of locks that they
/// may not use.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_and_locks_belong_to_their_users() {
    let cluster = Cluster::started(1);
    let member = &cluster.members[cluster.leader().await];
    add(member, &Sender::Unnamed, "root", &["operate"], 1).await;
    add(member, &as_user(1), "ann", &["lock:ann/", "write:app/"], 2).await;
    add(member, &as_user(1), "bob", &["lock:bob/"], 3).await;
    let (root, ann, bob) = (as_user(1), as_user(2), as_user(3));
    let mut counter = 0;
    let mut grant = || {
        counter += 1;
        Request::Grant(v1::GrantLease { client: 1, counter, ttl_ms: 60_000, ..Default::default() })
    };
    let Reply::Granted(v1::LeaseGranted { lease, .. }) = ask(member, &bob, grant()).await else { panic!("no lease") };
    assert!(matches!(ask(member, &bob, acquire("bob/jobs", lease)).await, Reply::Held(_)));

    let released = Request::Release(v1::ReleaseLock { name: "bob/jobs".into(), client: "c".into(), token: 1 });
    let abandoned = Request::Abandon(v1::AbandonClaim { name: "ann/x".into(), lease, claim: 1 });
    for (what, request) in [
        ("end a lease", Request::Revoke(v1::RevokeLease { lease, with_progress: false })),
        ("look at a lease", Request::ListLeases(v1::ListLeases { lease })),
        ("take a lock with a foreign lease", acquire("ann/x", lease)),
        ("give up a foreign claim", abandoned),
        ("release a lock", released),
        ("take a lock with a new lease", grant_with("bob/other")),
        ("look at a lock", Request::ListLocks(v1::ListLocks { name: "bob/jobs".into() })),
        ("observe a lock", Request::Observe(v1::ObserveLock { name: "bob/jobs".into() })),
    ] {
        let reply = ask(member, &ann, request).await;
        assert!(is_denied(&reply), "ann may {what}: {reply:?}");
    }
    assert!(is_denied(&ask(member, &Sender::Unnamed, grant()).await));
    let long_renewal = Request::Keep(v1::KeepLeases { leases: vec![lease; 100] });
    assert!(
        is_denied(&ask(member, &Sender::Unnamed, long_renewal.clone()).await),
        "an anonymous client gets long answers"
    );
    assert!(matches!(ask(member, &bob, long_renewal).await, Reply::Kept(_)));

    // Lists show what their reader may use.
    let all_leases = || Request::ListLeases(v1::ListLeases { lease: 0 });
    let all_locks = || Request::ListLocks(v1::ListLocks::default());
    assert!(is_denied(&ask(member, &Sender::Unnamed, all_locks()).await));
    for (user, leases, locks) in [(&ann, 0, 0), (&bob, 1, 1), (&root, 1, 0)] {
        let Reply::Leases(list) = ask(member, user, all_leases()).await else { panic!("no list") };
        let Reply::Locks(held) = ask(member, user, all_locks()).await else { panic!("no list") };
        assert_eq!((list.leases.len(), held.locks.len()), (leases, locks), "{user:?}");
    }
    let renewal = Request::Keep(v1::KeepLeases { leases: vec![lease] });
    let Reply::Kept(kept) = ask(member, &ann, renewal.clone()).await else { panic!("no answer") };
    assert_eq!(kept.gone, [lease], "ann renews a foreign lease");
    let Reply::Kept(kept) = ask(member, &bob, renewal).await else { panic!("no answer") };
    assert!(kept.gone.is_empty());
    let Reply::Granted(anns) = ask(member, &ann, grant_with("ann/x")).await else { panic!("no lease") };
    let revocation = Request::Revoke(v1::RevokeLease { lease: anns.lease, with_progress: false });
    assert!(is_denied(&ask(member, &bob, revocation).await));
    let ended = ask(member, &root, Request::Revoke(v1::RevokeLease { lease, with_progress: false })).await;
    assert!(matches!(ended, Reply::Revoked(v1::LeaseRevoked { was_alive: true, .. })), "{ended:?}");
}

/// Guards against a user who guesses the next lease ID, and ends that lease while it is being granted to someone else. If
/// such a request never reaches the log, it can't win that race.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_for_future_leases_are_not_committed() {
    let cluster = Cluster::started(1);
    let member = &cluster.members[cluster.leader().await];
    add(member, &Sender::Unnamed, "root", &["operate"], 1).await;
    add(member, &as_user(1), "ann", &["lock:ann/"], 2).await;
    let applied = async || {
        let status = member.client().status(signed(&as_user(1), v1::StatusRequest {})).await.unwrap();
        status.into_inner().members[0].last_applied
    };
    let before = applied().await;
    for lease in 1..=10 {
        let renewal = Request::Keep(v1::KeepLeases { leases: vec![lease] });
        ask(member, &Sender::Unnamed, renewal.clone()).await;
        for request in
            [Request::Revoke(v1::RevokeLease { lease, with_progress: false }), acquire("ann/x", lease), renewal]
        {
            ask(member, &as_user(2), request).await;
        }
    }
    // The status may have lagged behind by the entries that added the users.
    assert!(applied().await <= before + 2);
}

/// Guards against a follower that passes on the orders of anybody, against storage nodes that don't hear of a change, against
/// users who are lost with a restart, and against orders that are missing in the audit log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_operators_give_orders_and_each_is_logged() {
    let mut cluster = Cluster::started(3);
    let leader = cluster.leader().await;
    let follower = (leader + 1) % 3;
    let mut node = Node::new(1).await;
    let mut session = node.join(&cluster).await;
    add(&cluster.members[follower], &Sender::Unnamed, "root", &["operate"], 1).await;
    let changed_at = add(&cluster.members[follower], &as_user(1), "ann", &["read"], 2).await;
    let mut known = 0;
    while session.view.as_ref().is_none_or(|view| view.epoch.0 < changed_at) {
        match session.next().await.unwrap() {
            ToNode::Users(users) => known = users.changed_at,
            other => assert!(matches!(other, ToNode::View(_)), "{other:?}"),
        }
    }
    assert_eq!(known, changed_at, "the view came before its users");
    for member in [leader, follower] {
        let member = &cluster.members[member];
        for (sender, why) in [
            (Sender::Unnamed, "only the cluster's users"),
            (as_user(2), "ann may not operate"),
            (as_user(9), "token is not valid"),
            (Sender::User("root".into()), "only the cluster's own servers"),
        ] {
            let refused = operate(member, &sender, &Operation::PauseMoves).await.unwrap_err();
            assert!(refused.contains(why), "{sender:?}: {refused}");
            let status =
                member.client().list_users(signed(&sender, v1::ListUsersRequest::default())).await.unwrap_err();
            assert_eq!(status.code(), Code::PermissionDenied);
            let if_done = Some((&Operation::ChangeUser(UserChange::Remove { name: "bob".into() })).into());
            let status = member.client().moves(signed(&sender, v1::MovesRequest { if_done })).await.unwrap_err();
            assert_eq!(status.code(), Code::PermissionDenied, "a dry run tells whether a user exists");
        }
        operate(member, &as_user(1), &Operation::PauseMoves).await.unwrap();
        let list = member.client().list_users(signed(&as_user(1), v1::ListUsersRequest::default())).await.unwrap();
        let users = list.into_inner().users.unwrap().users;
        assert!(users.len() == 2 && users.iter().all(|user| user.token_hashes.is_empty()), "{users:?}");
    }
    ask(&cluster.members[leader], &as_user(1), Request::RetireTokens(v1::RetireTokens { through: 7 })).await;
    await_audit_line(&cluster.data_dir(leader), "retire fencing tokens through 7").await;
    let log = cluster.data_dir(follower).join("audit.jsonl");
    let logged = async {
        loop {
            let log = std::fs::read_to_string(&log).unwrap_or_default();
            let has = |words: &[&str]| log.lines().any(|line| words.iter().all(|word| line.contains(word)));
            if has(&["\"root\"", "PauseMoves", "\"done\""]) && has(&["\"ann\"", "operate", "\"denied\""]) {
                return log;
            }
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
    };
    let log = soon("the audit log", logged).await;
    assert!(!log.contains(token(1).reveal()) && log.contains("add user ann with read"), "{log}");

    for member in &mut cluster.members {
        member.stop().await.unwrap();
    }
    cluster.members.iter_mut().for_each(Member::start);
    let leader = cluster.leader().await;
    assert!(operate(&cluster.members[leader], &as_user(2), &Operation::PauseMoves).await.is_err());
}

/// Guards against a stream that outlives its user, because another request was checked at the moment of the change.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn busy_streams_end_with_their_user() {
    let cluster = Cluster::started(1);
    let member = &cluster.members[cluster.leader().await];
    add(member, &Sender::Unnamed, "root", &["operate"], 1).await;
    add(member, &as_user(1), "ann", &["lock"], 2).await;
    let address = format!("http://{}", member.config.advertise);
    let channel = tonic::transport::Channel::from_shared(address).unwrap().connect_lazy();
    let mut observers = Vec::new();
    for _ in 0..8 {
        let numbered = |number, request| v1::CoordinationRequest { number, request: Some(request) };
        let list = move |number| numbered(number, Request::ListLocks(v1::ListLocks { name: "other".into() }));
        let (requests, sent) = futures::channel::mpsc::unbounded();
        requests.unbounded_send(numbered(1, Request::Observe(v1::ObserveLock { name: "jobs".into() }))).unwrap();
        let mut client = CoordinationClient::new(channel.clone());
        let mut replies = client.coordinate(signed(&as_user(2), sent)).await.unwrap().into_inner();
        assert!(matches!(replies.message().await.unwrap().unwrap().reply, Some(Reply::Observed(_))));
        (2..20).for_each(|number| requests.unbounded_send(list(number)).unwrap());
        observers.push(tokio::spawn(async move {
            for number in 20.. {
                let Ok(Some(_)) = replies.message().await else { return };
                let _ended = requests.unbounded_send(list(number));
            }
        }));
    }
    let watch = signed(&as_user(2), v1::WatchViewRequest::default());
    let mut views = LeadersClient::new(channel).watch_view(watch).await.unwrap().into_inner();

    operate(member, &as_user(1), &Operation::ChangeUser(UserChange::Remove { name: "ann".into() })).await.unwrap();
    for observer in observers {
        soon("the end of an observer", observer).await.unwrap();
    }
    add(member, &as_user(1), "bob", &["lock"], 3).await;
    while let Ok(Some(_)) = soon("the end of the views", views.message()).await {}
}

/// Guards against a removed operator whose open page goes on showing the cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_console_ends_with_its_permission() {
    let mut cluster = Cluster::new(1);
    let http = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = http.local_addr().unwrap();
    cluster.members[0].start_with_http(Some(http));
    let member = &cluster.members[cluster.leader().await];
    add(member, &Sender::Unnamed, "root", &["operate"], 1).await;
    add(member, &as_user(1), "ann", &["operate"], 2).await;
    let mut page = TcpStream::connect(address).await.unwrap();
    let headers = format!("host: localhost\r\nconnection: close\r\nauthorization: Bearer {}", token(2).reveal());
    page.write_all(format!("GET /console/events HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes()).await.unwrap();
    let mut status = [0; 12];
    page.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");
    operate(member, &as_user(1), &Operation::ChangeUser(UserChange::Remove { name: "ann".into() })).await.unwrap();
    let mut events = Vec::new();
    let ended = tokio::time::timeout(std::time::Duration::from_secs(10), page.read_to_end(&mut events)).await;
    ended.expect("the events go on").unwrap();
}

/// Guards against an anonymous client who fills the memory with long requests, which reflection repeats in its answers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn public_services_take_only_short_messages() {
    let cluster = Cluster::started(1);
    let member = &cluster.members[cluster.leader().await];
    let channel = wire::connection::endpoint(&member.config.advertise).unwrap().connect_lazy();
    for (bytes, is_answered) in [(100, true), (5_000, false)] {
        let message_request = Some(MessageRequest::ListServices(String::new()));
        let requests = tokio_stream::iter([ServerReflectionRequest { host: "x".repeat(bytes), message_request }]);
        let answers = ServerReflectionClient::new(channel.clone()).server_reflection_info(requests).await.unwrap();
        assert_eq!(matches!(answers.into_inner().message().await, Ok(Some(_))), is_answered);
    }
    let enrol = v1::EnrolRequest { secret: vec![0; 5_000].into(), ..Default::default() };
    assert_eq!(IdentityClient::new(channel.clone()).enrol(enrol).await.unwrap_err().code(), Code::OutOfRange);
    let health = HealthClient::new(channel).check(HealthCheckRequest { service: "x".repeat(5_000) }).await;
    assert_eq!(health.unwrap_err().code(), Code::OutOfRange);
}

/// Guards against an operator who keeps a command out of the audit log by disconnecting before the answer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abandoned_commands_are_logged() {
    let mut cluster = Cluster::started(3);
    let leader = cluster.leader().await;
    let address = &cluster.members[leader].config.advertise;
    let channel = wire::connection::endpoint(address).unwrap().connect().await.unwrap();
    // Without a majority, each command waits for two seconds.
    cluster.members[(leader + 1) % 3].kill().await;
    cluster.members[(leader + 2) % 3].kill().await;
    let (leaders, identity) = (|| LeadersClient::new(channel.clone()), || IdentityClient::new(channel.clone()));
    let join = v1::JoinRequest { directory: 9, address: "127.0.0.1:9".into(), ..Default::default() };
    let revoke = v1::SecureRequest { order: Some(v1::secure_request::Order::Revoke("node/9".into())) };
    let commands = futures::future::join5(
        async { leaders().operate(v1::OperateRequest::from(&Operation::PauseMoves)).await },
        async { leaders().join(join).await },
        async { leaders().remove_member(v1::RemoveMemberRequest { member: 9 }).await },
        async { identity().secure(revoke).await },
        async { identity().enrol(v1::EnrolRequest::default()).await },
    );
    let _abandoned = tokio::time::timeout(std::time::Duration::from_secs(1), Box::pin(commands)).await;
    for words in ["PauseMoves", "add viewleader", "remove viewleader", "revoke the certificates", "admit host"] {
        await_audit_line(&cluster.data_dir(leader), words).await;
    }
}
