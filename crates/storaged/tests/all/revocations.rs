//! Each long-lived stream of a node's ports ends when its user loses the right to it, whatever else the user does meanwhile.

use crate::permissions::{token, user};
use crate::support::redis::{self, Redis};
use futures::channel::mpsc;
use futures::future::{BoxFuture, join_all};
use futures::{FutureExt, StreamExt, stream};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::Streaming;
use tonic::transport::{Channel, Endpoint};
use types::access::{Sender, Token, UserChange};
use types::{ErrorCode, NodeId};
use wire::sender::signed;
use wire::v1::kv_client::KvClient;
use wire::v1::leaders_client::LeadersClient;
use wire::v1::verification_client::VerificationClient;
use wire::v1::watch_order::Order;
use wire::{tunnel, v1};

const PATIENCE: Duration = Duration::from_secs(20);

/// Resolves when the node has ended or refused an open stream.
type End = BoxFuture<'static, ()>;

/// A user with open streams at one node.
struct Visitor {
    channel: Channel,
    token: Token,
}

fn of_app() -> v1::WatchRequest {
    v1::WatchRequest { filter: Some(v1::watch_request::Filter::Prefix("app/".into())), ..Default::default() }
}

fn end_of<T: Send + 'static>(mut answers: Streaming<T>) -> End {
    async move { while let Ok(Some(_)) = answers.message().await {} }.boxed()
}

impl Visitor {
    fn signed<T>(&self, message: T) -> tonic::Request<T> {
        signed(&Sender::Token(self.token.clone()), message)
    }

    fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel.clone())
    }

    async fn watch(&self) -> Option<End> {
        let requests = stream::iter([of_app()]).chain(stream::pending());
        Some(end_of(self.kv().watch(self.signed(requests)).await.ok()?.into_inner()))
    }

    /// Watch 1 stays open, while others are opened and closed without a pause.
    async fn busy_watches(&self) -> End {
        let order = |watch, order| v1::WatchOrder { watch, order: Some(order) };
        let subscribe = move |watch| order(watch, Order::Subscribe(of_app()));
        // A watch without a number is refused. That answer shows how far the node has come.
        let round = move |first: u64| {
            let others = (first..first + 100).flat_map(move |it| [subscribe(it), order(it, Order::Cancel(true))]);
            stream::iter(others.chain([subscribe(0)]))
        };
        let (rounds, wanted) = mpsc::unbounded();
        let mut firsts = (2..).step_by(100);
        let mut add_round = move || rounds.unbounded_send(firsts.next().unwrap()).unwrap();
        (0..10).for_each(|_| add_round());
        let orders = stream::iter([subscribe(1)]).chain(wanted.flat_map(round));
        let mut batches = self.kv().watch_many(self.signed(orders)).await.unwrap().into_inner();
        while batches.message().await.unwrap().unwrap().parts.iter().all(|part| !part.ends_watch) {}
        let until_refused = async move {
            loop {
                for part in batches.message().await.unwrap().unwrap().parts {
                    match (part.ends_watch, part.watch) {
                        (true, 0) => add_round(),
                        (true, 1) => return,
                        _ => {}
                    }
                }
            }
        };
        tokio::spawn(until_refused).map(Result::unwrap).boxed()
    }

    /// Reads again and again on one stream.
    async fn reads(&self) -> End {
        let (batches, sent) = mpsc::unbounded();
        let mut answers = self.kv().stream(self.signed(sent)).await.unwrap().into_inner();
        let until_refused = async move {
            for number in 1.. {
                let operation = Some(v1::request::Operation::Get(v1::Get { key: "app/x".into() }));
                let requests = vec![v1::Request { number, operation, ..Default::default() }];
                batches.unbounded_send(v1::RequestBatch { requests, ..Default::default() }).unwrap();
                for response in answers.message().await.unwrap().unwrap().responses {
                    if let Some(v1::response::Result::Error(error)) = response.result
                        && ErrorCode::from_number(error.code) == ErrorCode::Refused
                    {
                        return;
                    }
                }
            }
        };
        tokio::spawn(until_refused).map(Result::unwrap).boxed()
    }

    async fn verification(&self) -> End {
        let request = self.signed(v1::VerifyRequest { node: 1, ..Default::default() });
        end_of(VerificationClient::new(self.channel.clone()).verify(request).await.unwrap().into_inner())
    }

    async fn views(&self) -> End {
        let request = self.signed(v1::WatchViewRequest::default());
        end_of(LeadersClient::new(self.channel.clone()).watch_view(request).await.unwrap().into_inner())
    }

    /// A tunnel is checked with each piece that the client sends. The target checks the client too.
    async fn tunnel(&self, target: &str) -> End {
        let client = (Sender::Token(self.token.clone()), Default::default());
        let mut tunnel = tunnel::open_for_client(self.channel.clone(), target, client).await.unwrap();
        let use_it = async move {
            let _may_be_closed = tunnel.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await;
            tunnel.read_to_end(&mut Vec::new()).await.unwrap();
        };
        use_it.boxed()
    }

    async fn events(&self, address: &str) -> End {
        let mut page = TcpStream::connect(address).await.unwrap();
        let headers = format!("host: localhost\r\nauthorization: Bearer {}", self.token.reveal());
        page.write_all(format!("GET /kvs/watch?prefix=app/ HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes()).await.unwrap();
        let mut status = [0; 12];
        page.read_exact(&mut status).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
        async move { drop(page.read_to_end(&mut Vec::new()).await) }.boxed()
    }

    /// The connection sends another command first. It must hear of no key.
    async fn messages(&self, address: &str, command: &str) -> End {
        let mut redis = Redis::connect(address).await;
        assert_eq!(redis.ask(&format!("AUTH {}", self.token.reveal())).await, "OK");
        redis.ask("HELLO 3").await;
        assert!(!redis.ask(command).await.starts_with('('), "{command}");
        let until_closed = async move {
            let mut reply = redis.ask("GET app/x").await;
            while !reply.is_empty() {
                assert!(reply.starts_with("(NO"), "{reply}");
                reply = redis.reply().await;
            }
        };
        until_closed.boxed()
    }
}

/// Guards against a stream that outlives its permission, because another request was checked at the moment of the change.
#[tokio::test(flavor = "multi_thread")]
async fn every_stream_ends_with_its_permission() {
    let (cluster, redis) = redis::cluster(1, 4).await;
    let node = cluster.leaders.view().nodes[&NodeId(1)].clone();
    cluster.leaders.change_user(&user("root", "operate read write", 1));
    let mut root = cluster.asker(1).presenting(Sender::Token(token(1)));
    let permissions = "read,watch,operate";
    for (secret, name, revocation) in [
        (2, "ann", UserChange::Remove { name: "ann".into() }),
        (3, "bob", UserChange::Deny { name: "bob".into(), permissions: permissions.parse().unwrap() }),
        (4, "eve", UserChange::SetToken { name: "eve".into(), token: token(9).hash(), keep_last: false }),
    ] {
        let channel = Endpoint::from_shared(format!("http://{}", node.address)).unwrap().connect_lazy();
        let visitor = Visitor { channel, token: token(secret) };
        // The node is open until it hears of root.
        while visitor.watch().await.is_some() {}
        cluster.leaders.change_user(&user(name, permissions, secret));
        while visitor.watch().await.is_none() {}
        let mut streams = vec![
            ("Watch", visitor.watch().await.unwrap()),
            ("Verify", visitor.verification().await),
            ("HTTP", visitor.events(&node.http_address).await),
            ("PSUBSCRIBE", visitor.messages(&redis[0], "PSUBSCRIBE __keyspace@0__:app/*").await),
            ("CLIENT TRACKING", visitor.messages(&redis[0], "CLIENT TRACKING ON BCAST PREFIX app/").await),
        ];
        // These need no permission, only a user.
        if !matches!(revocation, UserChange::Deny { .. }) {
            streams.push(("WatchView", visitor.views().await));
            streams.push(("ClientTunnel", visitor.tunnel(&node.address).await));
        }
        streams.push(("Stream", visitor.reads().await));
        streams
            .extend(join_all([(); 4].map(|()| visitor.busy_watches())).await.into_iter().map(|it| ("WatchMany", it)));

        cluster.leaders.change_user(&revocation);
        while visitor.watch().await.is_some() {}
        root.put("app/secret", name).await;
        // The next view.
        cluster.leaders.change_user(&user(&format!("after-{name}"), "read", 10 + secret));
        for (stream, end) in streams {
            assert!(timeout(PATIENCE, end).await.is_ok(), "{stream} goes on after: {revocation}");
        }
    }
}
