//! Connections to etcd. Its messages are declared here, reduced to the fields that are needed.

use crate::load::{Connection, until_ready};
use anyhow::{Context, Result, bail};
use bytes::Bytes;
use prost::Message;
use tonic::Request;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

/// Clients share connections, as they do in etcd's own benchmark.
pub(crate) const CLIENTS_PER_CONNECTION: usize = 16;

#[derive(Clone, PartialEq, Message)]
struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct PutResponse {}

/// Linearizable, unless another field asks for less.
#[derive(Clone, PartialEq, Message)]
struct RangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    found: Vec<KeyValue>,
}

#[derive(Clone, PartialEq, Message)]
struct KeyValue {
    #[prost(bytes = "bytes", tag = "5")]
    value: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct StatusRequest {}

#[derive(Clone, PartialEq, Message)]
struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    /// The leader's ID, or 0.
    #[prost(uint64, tag = "4")]
    leader: u64,
}

#[derive(Clone, PartialEq, Message)]
struct ResponseHeader {
    /// Who answers.
    #[prost(uint64, tag = "2")]
    member: u64,
}

pub(crate) struct EtcdConnection(Grpc<Channel>);

/// One for each of so many clients.
pub(crate) async fn connect(servers: &[String], count: usize) -> Result<Vec<EtcdConnection>> {
    let channels = channels(servers, count).await?.into_iter();
    let shared = channels.flat_map(|channel| std::iter::repeat_n(channel, CLIENTS_PER_CONNECTION));
    Ok(shared.take(count).map(|channel| EtcdConnection(Grpc::new(channel))).collect())
}

/// Connects to the leader once there is one. The other members would have to ask it about each request. Each front calls
/// itself the leader, so the connections are spread over them.
pub(crate) async fn channels(servers: &[String], clients: usize) -> Result<Vec<Channel>> {
    let leaders = until_ready(async || leaders(servers).await).await?;
    let mut channels = Vec::new();
    for leader in leaders.into_iter().cycle().take(clients.div_ceil(CLIENTS_PER_CONNECTION)) {
        channels.push(open(leader).await?);
    }
    Ok(channels)
}

async fn leaders(servers: &[String]) -> Result<Vec<&String>> {
    let mut leaders = Vec::new();
    for server in servers {
        let mut connection = EtcdConnection(Grpc::new(open(server).await?));
        let status: StatusResponse = connection.call("/etcdserverpb.Maintenance/Status", StatusRequest {}).await?;
        leaders.extend(status.header.is_some_and(|header| header.member == status.leader).then_some(server));
    }
    if leaders.is_empty() { bail!("etcd has no leader") } else { Ok(leaders) }
}

async fn open(server: &str) -> Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{server}"))?.tcp_nodelay(true);
    endpoint.connect().await.with_context(|| format!("can't connect to etcd at {server}"))
}

impl EtcdConnection {
    async fn call<Q, A>(&mut self, method: &'static str, request: Q) -> Result<A>
    where
        Q: Message + 'static,
        A: Message + Default + 'static,
    {
        self.0.ready().await?;
        let codec = ProstCodec::default();
        Ok(self.0.unary(Request::new(request), PathAndQuery::from_static(method), codec).await?.into_inner())
    }
}

impl Connection for EtcdConnection {
    async fn put(&mut self, key: &Bytes, value: &Bytes) -> Result<()> {
        let request = PutRequest { key: key.clone(), value: value.clone() };
        let _done: PutResponse = self.call("/etcdserverpb.KV/Put", request).await?;
        Ok(())
    }

    async fn get(&mut self, key: &Bytes) -> Result<Option<usize>> {
        let found: RangeResponse = self.call("/etcdserverpb.KV/Range", RangeRequest { key: key.clone() }).await?;
        Ok(found.found.first().map(|found| found.value.len()))
    }
}
