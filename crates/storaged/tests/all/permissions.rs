//! Users and their permissions. Ann may read, write and watch `app/`, and use locks that begin with `ann-`. She tries to get
//! at `secret/x` in all ways that there are. Each node has partitions of its own, so some requests are forwarded.

use crate::support::cluster::TestCluster;
use crate::support::leaders::FakeLeaders;
use crate::support::nodes::{Asker, TestNode, await_audit_line, config};
use client::{Client, Error, Leaders, Options, WatchEvent, WatchFrom, WatchTarget};
use std::io::{Read, Write};
use std::time::Duration;
use storaged::Config;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use types::access::token::TOKEN_BYTES;
use types::access::{Sender, Token, UserChange};
use types::{ErrorCode, KeyRange, ListedRange, NodeId, RangePurpose, RangeQuery, Seq};
use wire::ranges::RangeRead;
use wire::sender::{signed, to_sender};
use wire::v1;
use wire::v1::leaders_client::LeadersClient;
use wire::v1::node_message::Message as FromNode;
use wire::v1::request::Operation;
use wire::v1::response::Result as Outcome;

const SECRET: &str = "secret/x";
const PATIENCE: Duration = Duration::from_secs(20);

pub(crate) fn token(byte: u8) -> Token {
    Token::from_random([byte; TOKEN_BYTES])
}

pub(crate) fn user(name: &str, permissions: &str, secret: u8) -> UserChange {
    let permissions = permissions.split(' ').flat_map(|word| {
        let permissions: types::access::Permissions = word.parse().unwrap();
        permissions.grants().cloned().collect::<Vec<_>>()
    });
    UserChange::Add { name: name.into(), permissions: permissions.collect(), token: Some(token(secret).hash()) }
}

struct Closed {
    cluster: TestCluster,
}

impl Closed {
    /// Two nodes with a secret, an operator and Ann.
    async fn start() -> Closed {
        let cluster = TestCluster::start(2, 8).await;
        cluster.asker(1).put(SECRET, "secret").await;
        cluster.asker(1).put("app/x", "old").await;
        cluster.leaders.change_user(&user("root", "read,write,watch,lock,operate", 1));
        cluster.leaders.change_user(&user("ann", "read,write,watch:app/ lock:ann-", 2));
        let closed = Closed { cluster };
        for node in [1, 2] {
            // The node is open until it hears of root, and knows Ann a moment later.
            // Watches are never forwarded to another node, which may know more.
            let (mut anonymous, mut ann) = (closed.cluster.asker(node), closed.ann(node));
            while watch(&mut anonymous, "").await.is_ok() {}
            while watch(&mut ann, "app/").await.is_err() {}
        }
        closed
    }

    fn as_user(&self, node: u64, secret: u8) -> Asker {
        self.cluster.asker(node).presenting(Sender::Token(token(secret)))
    }

    fn ann(&self, node: u64) -> Asker {
        self.as_user(node, 2)
    }

    async fn secret(&self) -> Option<String> {
        self.as_user(1, 1).get(SECRET).await
    }
}

fn get(key: &str) -> Operation {
    Operation::Get(v1::Get { key: key.to_owned().into() })
}

fn is_denied(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Error(error) if ErrorCode::from_number(error.code) == ErrorCode::Refused)
}

fn put(key: &str, request: v1::RequestId) -> v1::Put {
    v1::Put { key: key.to_owned().into(), value: "new".into(), request: Some(request), ..Default::default() }
}

fn step(step: v1::transaction_step::Step) -> v1::TransactionStep {
    v1::TransactionStep { step: Some(step) }
}

fn absent(key: &str) -> v1::KeyCondition {
    let condition = Some(v1::condition::Condition::Absent(true));
    v1::KeyCondition { key: key.to_owned().into(), condition: Some(v1::Condition { condition }) }
}

/// Guards against a prefix that holds for simple requests only: each of these reads, changes or locks out something that Ann
/// has no permission for.
#[tokio::test(flavor = "multi_thread")]
async fn no_request_gets_around_a_prefix() {
    use v1::transaction_step::Step::{Delete, Get, Put};
    let closed = Closed::start().await;
    for node in [1, 2] {
        let mut ann = closed.ann(node);
        let put_own = || step(Put(v1::PutStep { key: "app/x".into(), value: "new".into() }));
        let mut transact = |conditions, then, otherwise| {
            let request = Some(ann.request_id());
            Operation::Transact(v1::Transact { conditions, then, otherwise, request, ..Default::default() })
        };
        let transactions = [
            ("a condition", transact(vec![absent(SECRET)], vec![put_own()], vec![])),
            ("a read", transact(vec![], vec![put_own(), step(Get(SECRET.into()))], vec![])),
            ("the else branch", transact(vec![absent("app/x")], vec![], vec![step(Get(SECRET.into()))])),
            ("a deletion in it", transact(vec![absent("app/x")], vec![], vec![step(Delete(SECRET.into()))])),
        ];
        let scan = |prefix: &str, after: &str| {
            let (prefix, after) = (prefix.to_owned().into(), after.to_owned().into());
            Operation::Scan(v1::Scan { partition: 0, prefix, after, records_max: 9, ..Default::default() })
        };
        let fence = Some(v1::Fence { name: "jobs".into(), token: 1, others: Vec::new() });
        let others = [
            ("a simple read", get(SECRET)),
            ("several reads", Operation::Collect(v1::Collect { keys: vec!["app/x".into(), SECRET.into()] })),
            ("a wider list", scan("", "")),
            ("a cursor", scan("", "app/x")),
            ("a key with a lease", Operation::Put(v1::Put { lease: 1, ..put(SECRET, ann.request_id()) })),
            ("a foreign lock's fence", Operation::Put(v1::Put { fence, ..put("app/x", ann.request_id()) })),
        ];
        for (way, operation) in transactions.into_iter().chain(others) {
            // Without a check, some of them would wait for the viewleaders.
            let outcome = timeout(PATIENCE, ann.insist(operation)).await;
            // A fencing token that was never issued is refused with the same code.
            let is_not_allowed = outcome.as_ref().is_ok_and(is_denied) && format!("{outcome:?}").contains("may not");
            assert!(is_not_allowed, "{way} at node {node}: {outcome:?}");
        }
        assert_eq!(ann.get("app/x").await.as_deref(), Some("old"));
        let list = ann.insist(scan("app/", "")).await;
        assert!(matches!(list, Outcome::Page(_)), "{list:?}");
    }
    assert_eq!(closed.secret().await.as_deref(), Some("secret"));
}

/// Guards against ranges that tell of keys which the user may not read: their names, their number, or that they have changed. Each
/// request goes to both nodes, so one of them forwards it.
#[tokio::test(flavor = "multi_thread")]
async fn a_range_needs_the_right_to_read_its_prefix() {
    use RangePurpose::{Check, Count, List, Scan};
    let closed = Closed::start().await;
    let partition = closed.cluster.leaders.view().partition_of(SECRET.as_bytes());
    let read = |prefix: &'static str, purpose, records_max| {
        let mut query = RangeQuery::new(KeyRange::of_prefix(prefix.into()), purpose);
        query.records_max = records_max;
        Operation::ReadRange(RangeRead { query, partitions: vec![(partition, Seq(0))] }.into())
    };
    let is_not_allowed = |outcome: &Outcome| is_denied(outcome) && format!("{outcome:?}").contains("may not");
    for node in [1, 2] {
        let mut ann = closed.ann(node);
        for purpose in [Scan, List, Count, Check] {
            let own = ann.insist(read("app/", purpose, 9)).await;
            assert!(matches!(own, Outcome::RangeParts(_)), "{purpose:?} at node {node}: {own:?}");
            for prefix in ["", "secret/"] {
                let outcome = ann.insist(read(prefix, purpose, 9)).await;
                assert!(is_not_allowed(&outcome), "{purpose:?} of {prefix:?} at node {node}: {outcome:?}");
                // Every user may ask for a page without records, which tells only the partition's position.
                let outcome = ann.insist(read(prefix, purpose, 0)).await;
                if purpose == Check {
                    assert!(is_not_allowed(&outcome), "at node {node}: {outcome:?}");
                } else {
                    assert_eq!(outcome, ann.insist(read("no/such/keys/", purpose, 0)).await, "{purpose:?}");
                }
            }
        }
        for (prefix, may) in [("app/{x}/", true), ("secret/{x}/", false), ("{x}", false)] {
            let own = v1::transaction_step::Step::Put(v1::PutStep { key: "app/{x}".into(), value: "new".into() });
            let transact =
                v1::Transact { then: vec![step(own)], request: Some(ann.request_id()), ..Default::default() };
            let ranges = vec![ListedRange::new(KeyRange::of_prefix(prefix.into()), Seq(0)).into()];
            let with_ranges = v1::TransactWithRanges { transact: Some(transact), ranges };
            let outcome = ann.insist(Operation::TransactWithRanges(with_ranges)).await;
            let is_right = if may { !matches!(outcome, Outcome::Error(_)) } else { is_not_allowed(&outcome) };
            assert!(is_right, "{prefix} at node {node}: {outcome:?}");
        }
    }
}

/// Guards against a client that pretends to pass on a request of somebody else, and against a node that passes on requests of
/// anonymous clients with its own permissions.
#[tokio::test(flavor = "multi_thread")]
async fn clients_cannot_act_for_others() {
    let closed = Closed::start().await;
    let for_root = to_sender(Sender::User("root".to_owned()));
    for client in [Sender::Unnamed, Sender::Token(token(2))] {
        for sender in [None, for_root.clone()] {
            for node in [1, 2] {
                let request = v1::Request {
                    timeout_ms: 5_000,
                    forwarded: true,
                    sender: sender.clone(),
                    operation: Some(get(SECRET)),
                    ..Default::default()
                };
                let answer = closed.cluster.asker(node).kv.call(signed(&client, request)).await.unwrap();
                let outcome = answer.into_inner().result.unwrap();
                assert!(is_denied(&outcome), "{client:?} for {sender:?}: {outcome:?}");
            }
        }
        let header = Sender::User("root".to_owned());
        let request = v1::Request { operation: Some(get(SECRET)), ..Default::default() };
        let status = closed.cluster.asker(1).kv.call(signed(&header, request)).await.unwrap_err();
        assert_eq!(status.code(), tonic::Code::PermissionDenied);
    }
}

async fn watch(asker: &mut Asker, prefix: &str) -> Result<tonic::Streaming<v1::WatchBatch>, tonic::Status> {
    let filter = Some(v1::watch_request::Filter::Prefix(prefix.to_owned().into()));
    let request = v1::WatchRequest { filter, ..Default::default() };
    let requests = tokio_stream::iter([request]).chain(tokio_stream::pending());
    Ok(asker.kv.watch(signed(&asker.sender, requests)).await?.into_inner())
}

/// Guards against a watch that sees more than its prefix, and against one that outlives its permission.
#[tokio::test(flavor = "multi_thread")]
async fn a_watch_stays_within_its_prefix() {
    let closed = Closed::start().await;
    let mut ann = closed.ann(1);
    for wider in ["", "ap", "secret/"] {
        let status = watch(&mut ann, wider).await.unwrap_err();
        assert_eq!(status.code(), tonic::Code::PermissionDenied, "{wider:?}");
    }
    let mut watching = watch(&mut ann, "app/").await.unwrap();
    let permissions = "watch:app/".parse().unwrap();
    closed.cluster.leaders.change_user(&UserChange::Deny { name: "ann".into(), permissions });
    let ended = async { while watching.message().await.unwrap().is_some() {} };
    tokio::time::timeout(Duration::from_secs(10), ended).await.expect("the watch goes on without permission");
}

/// Guards against a watch that outlives its permission because its stream goes on, and against others that end with it.
#[tokio::test(flavor = "multi_thread")]
async fn on_a_shared_stream_only_the_denied_watch_ends() {
    let closed = Closed::start().await;
    let leaders = &closed.cluster.leaders;
    leaders.change_user(&user("bob", "watch:app/ watch:logs/", 3));
    for node in [1, 2] {
        while watch(&mut closed.as_user(node, 3), "app/").await.is_err() {}
    }
    let node = Leaders::new(&[leaders.view().nodes[&NodeId(1)].address.clone()]).unwrap();
    let bob = Client::connect_through(node.on_behalf_of(Sender::Token(token(3))), Options::default()).await.unwrap();
    let [mut app, mut logs, mut secret] = ["app/", "logs/", "secret/"]
        .map(|prefix| bob.watch(WatchTarget::Prefix(prefix.into()), WatchFrom::Now).unwrap());
    let next = async |watch: &mut client::Watch| timeout(PATIENCE, watch.next()).await.unwrap();
    let is_refused = |event: &Result<_, Error>| matches!(event, Err(Error::NotDone { code: ErrorCode::Refused, .. }));
    // A node gets the subscription only after this event.
    for watch in [&mut app, &mut logs, &mut secret] {
        assert_eq!(next(watch).await.unwrap(), WatchEvent::Watching);
    }
    let event = next(&mut secret).await;
    assert!(is_refused(&event), "{event:?}");

    closed.as_user(1, 1).put("app/1", "seen").await;
    assert!(matches!(next(&mut app).await, Ok(WatchEvent::Changed { .. })));

    leaders.change_user(&UserChange::Deny { name: "bob".into(), permissions: "watch:app/".parse().unwrap() });
    let event = next(&mut app).await;
    assert!(is_refused(&event), "{event:?}");
    closed.as_user(1, 1).put("logs/1", "line").await;
    let event = next(&mut logs).await;
    assert!(matches!(&event, Ok(WatchEvent::Changed { key, .. }) if key == "logs/1"), "{event:?}");
}

/// An HTTP request, and the status of its answer.
async fn http(leaders: &FakeLeaders, node: u64, request: &str, token: Option<Token>) -> u16 {
    let address = leaders.view().nodes[&NodeId(node)].http_address.clone();
    let header = token.map(|token| format!("authorization: Bearer {}\r\n", token.reveal())).unwrap_or_default();
    let (line, body) =
        request.split_once(" {").map_or((request, String::new()), |(line, body)| (line, format!("{{{body}")));
    let length = body.len();
    let request = format!(
        "{line} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: {length}\r\n{header}\r\n{body}"
    );
    let answer = tokio::task::spawn_blocking(move || {
        let mut stream = std::net::TcpStream::connect(address).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        let mut answer = [0; 12];
        stream.read_exact(&mut answer).unwrap();
        String::from_utf8(answer.to_vec()).unwrap()
    });
    answer.await.unwrap()[9..].parse().unwrap()
}

/// Guards against permissions that hold for gRPC only.
#[tokio::test(flavor = "multi_thread")]
async fn http_has_the_same_permissions() {
    let closed = Closed::start().await;
    let leaders = &closed.cluster.leaders;
    let transaction = r#"POST /kvs/transactions {"then": [{"get": "secret/x"}]}"#;
    for node in [1, 2] {
        for request in [
            "GET /kvs/keys/secret%2Fx",
            r#"PUT /kvs/keys/secret%2Fx {"value": "new"}"#,
            "DELETE /kvs/keys/secret%2Fx",
            "GET /kvs/keys",
            "GET /kvs/keys?prefix=&cursor=6170702f78",
            "GET /kvs/list",
            "GET /kvs/list?prefix=a&after=app/&before=app0",
            "GET /kvs/list?prefix=secret/&limit=0",
            "GET /kvs/watch?prefix=",
            "GET /kvs/watch?key=secret/x",
            transaction,
            r#"PUT /kvs/view-change {"view": "127.0.0.1:1"}"#,
        ] {
            assert_eq!(http(leaders, node, request, Some(token(2))).await, 403, "{request}");
            assert_eq!(http(leaders, node, request, None).await, 401, "{request}");
            assert_eq!(http(leaders, node, request, Some(token(9))).await, 401, "{request}");
        }
        assert_eq!(http(leaders, node, "GET /kvs/keys/app%2Fx", Some(token(2))).await, 200);
        assert_eq!(http(leaders, node, "GET /kvs/keys?prefix=app/", Some(token(2))).await, 200);
        assert_eq!(http(leaders, node, "GET /kvs/list?prefix=app/", Some(token(2))).await, 200);
    }
    assert_eq!(closed.secret().await.as_deref(), Some("secret"));
}

/// docs/operate/users.md: a node that the viewleaders can't reach keeps the users that it has. Guards against a node that lets nobody
/// in when the viewleaders are dead, and against a revoked user who still gets in after the node has heard of it.
#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_user_gets_in_until_the_node_hears_of_it() {
    let closed = Closed::start().await;
    let mut ann = closed.ann(1);
    closed.cluster.stop_leaders.cancel();
    closed.cluster.leaders.change_user(&UserChange::Remove { name: "ann".into() });
    for _ in 0..20 {
        assert_eq!(ann.get("app/x").await.as_deref(), Some("old"));
        assert!(is_denied(&ann.insist(get(SECRET)).await), "a node without viewleaders is open");
    }
    let listener = tokio::net::TcpListener::bind(closed.cluster.leaders_address()).await.unwrap();
    let _stop = closed.cluster.leaders.serve_on(listener);
    let refused = async {
        loop {
            if let Err(status) = ann.kv.sizes(signed(&ann.sender, v1::SizesRequest::default())).await {
                return status.code();
            }
        }
    };
    let refused = tokio::time::timeout(Duration::from_secs(10), refused).await;
    assert_eq!(refused.expect("the node never hears that Ann was removed"), tonic::Code::PermissionDenied);
    assert!(is_denied(&ann.insist(get("app/x")).await));
}

/// Guards against an operator who stops all writes without a trace.
#[tokio::test(flavor = "multi_thread")]
async fn holding_writes_is_logged() {
    let cluster = TestCluster::start(1, 4).await;
    let mut asker = cluster.asker(1);
    asker.put("key", "value").await;
    asker.kv.hold_writes(v1::HoldWritesRequest { hold: 1, release: false }).await.unwrap();
    await_audit_line(cluster.directories[0].path(), "hold writes").await;
}

/// docs/operate/users.md: what a removed user can do at a node that is cut off from the viewleaders. Guards against a user who reaches
/// other nodes through it or keeps its keys after the failover, and against a node that forgets its users with a restart.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_cut_off_serves_a_removed_user_until_the_failover() {
    let leaders = FakeLeaders::new(3, 4);
    leaders.change_user(&user("root", "read,write,operate", 1));
    leaders.change_user(&user("ann", "read,write:app/", 2));
    let (link, cut_link) = leaders.serve().await;
    let configure = move |index, config| match index {
        0 => Config { leaders: vec![link.clone()], ..config },
        _ => config,
    };
    let mut closed = Closed { cluster: TestCluster::start_with(leaders.clone(), 3, configure).await };
    let view = leaders.view();
    let [own, foreign] = [1, 2].map(|node| {
        let is_there = |key: &String| view.primary(view.partition_of(key.as_bytes())).unwrap().id == NodeId(node);
        (0..1000).map(|number| format!("app/{number}")).find(is_there).unwrap()
    });
    let (mut root, mut ann) = (closed.as_user(2, 1), closed.ann(1));
    root.put(&own, "before").await;

    cut_link.cancel();
    leaders.change_user(&UserChange::Remove { name: "ann".into() });
    let refused = async { while !is_denied(&ann.insist(get(&foreign)).await) {} };
    timeout(PATIENCE, refused).await.expect("forwarded requests are not checked again");
    assert_eq!(timeout(PATIENCE, ann.get(&own)).await.unwrap().as_deref(), Some("before"));

    leaders.depose(NodeId(1));
    let partition = view.partition_of(own.as_bytes()).0;
    let term = leaders.view().epoch.0;
    let is_successor = |serving: &v1::Serving| (serving.partition, serving.term) == (partition, term);
    let serves = |message: &FromNode| matches!(message, FromNode::Heartbeat(it) if it.serving.iter().any(is_successor));
    timeout(PATIENCE, leaders.heard(serves)).await.expect("no other node takes over");
    for operation in [get(&own), Operation::Put(put(&own, ann.request_id()))] {
        let request = v1::Request { timeout_ms: 200, operation: Some(operation), ..Default::default() };
        let outcome = ann.kv.call(signed(&ann.sender, request)).await.unwrap().into_inner().result;
        assert!(matches!(outcome, Some(Outcome::Error(_))), "{outcome:?}");
    }
    let vouched_term = view.configurations[partition as usize].term.0;
    let vouched = v1::Request { timeout_ms: 200, vouched_term, operation: Some(get(&own)), ..Default::default() };
    let mut read = async || ann.kv.call(signed(&ann.sender, vouched.clone())).await.unwrap().into_inner().result;
    let refused = async { while let Some(Outcome::Found(_)) = read().await {} };
    timeout(PATIENCE, refused).await.expect("she goes on reading by vouching for the old term");
    assert_eq!(timeout(PATIENCE, root.get(&own)).await.unwrap().as_deref(), Some("before"));

    closed.cluster.stop_leaders.cancel();
    closed.cluster.take(2).crash().await;
    let listen = view.nodes[&NodeId(2)].address.clone();
    let mut node = LeadersClient::new(wire::connection::endpoint(&listen).unwrap().connect_lazy());
    let config = config(closed.cluster.directories[1].path(), &[closed.cluster.leaders_address().to_owned()]);
    let _restarted = TestNode::start_with(Config { listen, ..config });
    let mut ask = async |sender: &Sender| node.get_view(signed(sender, v1::GetViewRequest::default())).await;
    let admitted = async {
        while ask(&root.sender).await.is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(PATIENCE, admitted).await.expect("the restarted node locks out its users");
    assert_eq!(ask(&ann.sender).await.unwrap_err().code(), tonic::Code::PermissionDenied);
}
