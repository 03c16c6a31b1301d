//! P83 (protocol level): programs before release 0.7 are refused, and those of 0.7 are not.

use crate::support::{Cluster, Node, register, soon};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::convert::Infallible;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::TcpListener;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::server::NamedService;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Server};
use tower::{Service, ServiceExt};
use types::health::Program;
use viewleader::{HostNetwork, Network};
use wire::v1;

const ADVICE: &str = "older than 0.7; upgrade it to 0.7 first";

/// Passes the calls of the `Leaders` service on to a viewleader.
#[derive(Clone)]
struct OnlyLeaders(Channel);

impl NamedService for OnlyLeaders {
    const NAME: &'static str = "ringleader.v1.Leaders";
}

impl Service<http::Request<Body>> for OnlyLeaders {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        self.0.clone().oneshot(request).map(|answer| Ok(answer.unwrap())).boxed()
    }
}

/// Answers as a server of 0.6 does: it names the cluster, and has no tunnels for clients. Returns its address.
fn serve_as_old(listener: TcpListener, cluster: &Cluster) -> String {
    let address = listener.local_addr().unwrap().to_string();
    let leaders = OnlyLeaders(HostNetwork::default().channel(&cluster.members[0].config.advertise).unwrap());
    tokio::spawn(Server::builder().add_service(leaders).serve_with_incoming(TcpIncoming::from(listener)));
    address
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_old_node_of_this_cluster_is_refused() {
    let (cluster, foreign) = (Cluster::started(1), Cluster::started(1));
    tokio::join!(cluster.leader(), foreign.leader());
    let port = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
    let refusal = cluster.refused(register(1, &serve_as_old(port().await, &cluster))).await;
    assert!(refusal.message.contains(ADVICE), "{refusal:?}");

    // These announce no level either. The first has the calls of 0.7.
    cluster.join(register(2, &cluster.members[0].config.advertise)).await;
    cluster.join(register(3, &serve_as_old(port().await, &foreign))).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_starts_beside_an_old_server_ends() {
    let mut cluster = Cluster::started(1);
    let mut node = Node::new(1).await;
    let _session = node.join(&cluster).await;
    cluster.members[0].stop().await.unwrap();
    let address = serve_as_old(node.listener, &cluster);
    cluster.members[0].start();
    let error = cluster.members[0].ended().await.to_string();
    assert!(error.contains(&format!("{address} is {ADVICE}")), "{error}");
}

/// Guards against a front that may give a lock to a second holder without an operator knowing, and against misleading one of 0.7.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_front_that_notes_no_callers_is_refused_and_named() {
    let cluster = Cluster::started(1);
    let mut client = cluster.members[cluster.leader().await].client();
    let front = |id, address: &str| {
        v1::Program::from(Program { id, kind: Program::FRONT.into(), address: address.into(), ..Program::default() })
    };
    let reply = client.report(front(1, "new:2379")).await.unwrap().into_inner();
    assert_eq!(reply, v1::ReportReply { error: None, all_note_callers: true });

    let reply = client.report(v1::Program { notes_callers: false, ..front(2, "old:2379") }).await.unwrap();
    assert!(reply.into_inner().error.unwrap().message.contains(ADVICE));
    let is_named = |alarm: &String| alarm.contains("old:2379") && alarm.contains(ADVICE);
    soon("the alarm", async {
        while !client.status(v1::StatusRequest {}).await.unwrap().get_ref().alarms.iter().any(is_named) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
}
