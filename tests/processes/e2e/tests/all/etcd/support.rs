//! A small client of etcd's API.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use e2e::dhtctl_commands::command;
use e2e::playground::await_condition;
use e2e::{Playground, Role};
use etcd_front::api::kv_client::KvClient;
use etcd_front::api::lease_client::LeaseClient;
use etcd_front::api::watch_client::WatchClient;
use etcd_front::api::watch_request::RequestUnion;
use etcd_front::api::*;
use futures::channel::mpsc;
use std::io::Write;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;
use tls::CertificateFiles;
use tonic::transport::{Channel, Endpoint};
use tonic::{Status, Streaming};

pub(super) const PATIENCE: Duration = Duration::from_secs(60);

/// One viewleader, one storage node and two fronts.
pub(super) fn small_playground(more: &[&str]) -> Result<Playground> {
    let arguments = [&["--etcd", "--leaders", "1", "--storage", "1"], more].concat();
    Playground::start(&arguments, &[("DHT_REPLICATION", "1"), ("DHT_PARTITIONS", "4")])
}

pub(super) fn fronts(playground: &Playground) -> Result<[Etcd; 2]> {
    let fronts = playground.of(Role::Etcd)?;
    Ok([Etcd::at(&fronts[0].grpc)?, Etcd::at(&fronts[1].grpc)?])
}

/// A front that a test starts itself. It ends when this is dropped.
pub(super) struct Front(pub(super) Child);

impl Front {
    /// Returns when its namespaces are loaded.
    pub(super) fn start(playground: &Playground, address: &str, namespaces: &str, token: &str) -> Result<Front> {
        Front::start_with(playground, address, namespaces, token, "")
    }

    pub(super) fn start_with(
        playground: &Playground,
        address: &str,
        namespaces: &str,
        token: &str,
        flags: &str,
    ) -> Result<Front> {
        let mut command =
            command(&playground.leaders()?, &format!("etcd --listen {address} --namespace {namespaces} {flags}"));
        let front = Front(command.env("DHT_TOKEN", token).stderr(Stdio::null()).spawn()?);
        let (host, _) = address.rsplit_once(':').context("no port")?;
        for namespace in namespaces.split(',') {
            await_loaded(&namespace.split_once('=').map_or(address.to_owned(), |(_, port)| format!("{host}:{port}")))?;
        }
        Ok(front)
    }
}

pub(crate) fn await_loaded(address: &str) -> Result<()> {
    let is_loaded = || {
        let mut socket = std::net::TcpStream::connect(address)?;
        socket.write_all(b"GET /health?serializable=true HTTP/1.0\r\n\r\n")?;
        std::io::read_to_string(socket).map(|answer| answer.starts_with("HTTP/1.0 200"))
    };
    await_condition("the front has loaded its namespace", || Ok(is_loaded().unwrap_or(false)))
}

impl Drop for Front {
    fn drop(&mut self) {
        let _ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

pub(super) fn port_of(address: &str) -> &str {
    address.rsplit(':').next().unwrap_or_default()
}

pub(crate) fn memory_mib(pid: u32, field: &str) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let kib = status.lines().find_map(|line| line.strip_prefix(field)).context("no such field")?;
    Ok(kib.trim_matches(|c: char| !c.is_ascii_digit()).parse::<u64>()? >> 10)
}

pub(super) async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) -> Result<()> {
    let wait = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(PATIENCE, wait).await.with_context(|| format!("not in time: {what}"))
}

pub(super) fn ensure_refused<T: std::fmt::Debug>(answer: &Result<T, Status>, text: &str) -> Result<()> {
    ensure!(answer.as_ref().is_err_and(|status| status.message().contains(text)), "expected {text:?}: {answer:.200?}");
    Ok(())
}

pub(super) fn all_keys() -> RangeRequest {
    RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..RangeRequest::default() }
}

pub(super) fn watch_all_from(start_revision: i64) -> RequestUnion {
    let RangeRequest { key, range_end, .. } = all_keys();
    RequestUnion::CreateRequest(WatchCreateRequest { key, range_end, start_revision, ..Default::default() })
}

#[derive(Clone)]
pub(super) struct Etcd {
    pub(super) address: String,
    pub(super) channel: Channel,
}

impl Etcd {
    pub(super) fn at(address: &str) -> Result<Etcd> {
        let channel = Endpoint::from_shared(format!("http://{address}"))?.connect_lazy();
        Ok(Etcd { address: address.to_owned(), channel })
    }

    /// With the files that `dhtctl namespace credentials` has written.
    pub(super) async fn of_tenant(address: &str, files: &Path) -> Result<Etcd> {
        let own = Some((files.join("client.pem"), files.join("client.key")));
        Etcd::encrypted(address, CertificateFiles { own, authority: Some(files.join("ca.pem")) }).await
    }

    pub(super) async fn encrypted(address: &str, tls: CertificateFiles) -> Result<Etcd> {
        let source = etcd_front::Source { url: format!("https://{address}"), tls, user: None };
        Ok(Etcd { address: address.to_owned(), channel: source.channel().await.map_err(anyhow::Error::msg)? })
    }

    pub(super) fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX)
    }

    pub(super) fn leases(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel.clone())
    }

    /// Returns the revision.
    pub(super) async fn put(&self, key: &str, value: impl Into<Bytes>) -> Result<i64, Status> {
        let put = PutRequest { key: key.to_owned().into(), value: value.into(), ..PutRequest::default() };
        Ok(self.kv().put(put).await?.into_inner().header.unwrap_or_default().revision)
    }

    /// Writes a key with a new lease.
    pub(super) async fn put_for(&self, key: &str, ttl: i64) -> Result<i64> {
        let lease = self.leases().lease_grant(LeaseGrantRequest { ttl, id: 0 }).await?.into_inner().id;
        self.kv().put(PutRequest { key: key.to_owned().into(), lease, ..PutRequest::default() }).await?;
        Ok(lease)
    }

    /// Writes the keys `PREFIX0` and so on. `count` is a multiple of 100.
    pub(super) async fn fill(&self, prefix: &str, count: usize, lease: i64) -> Result<i64> {
        let mut revision = 0;
        for first in (0..count).step_by(100) {
            let put = |number| PutRequest { key: format!("{prefix}{number}").into(), lease, ..PutRequest::default() };
            let puts =
                (first..first + 100).map(|it| RequestOp { request: Some(request_op::Request::RequestPut(put(it))) });
            let answer = self.kv().txn(TxnRequest { success: puts.collect(), ..TxnRequest::default() }).await?;
            revision = answer.into_inner().header.unwrap_or_default().revision;
        }
        Ok(revision)
    }

    pub(super) async fn get(&self, key: &str) -> Result<Option<KeyValue>, Status> {
        Ok(self.range(RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() }).await?.kvs.pop())
    }

    pub(super) async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        Ok(self.kv().range(request).await?.into_inner())
    }

    pub(super) async fn compact(&self, revision: i64) -> Result<CompactionResponse, Status> {
        Ok(self.kv().compact(CompactionRequest { revision, physical: true }).await?.into_inner())
    }

    pub(super) async fn renew(&self, id: i64) -> Result<LeaseKeepAliveResponse, Status> {
        let mut answers = self.leases().lease_keep_alive(futures::stream::iter([LeaseKeepAliveRequest { id }])).await?;
        answers.get_mut().message().await?.ok_or_else(|| Status::unknown("no answer"))
    }

    pub(super) async fn watch(&self, first: RequestUnion) -> Result<Watch> {
        let (requests, sent) = mpsc::unbounded();
        requests.unbounded_send(WatchRequest { request_union: Some(first) })?;
        let mut client = WatchClient::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        Ok(Watch { requests, responses: client.watch(sent).await?.into_inner() })
    }
}

pub(super) struct Watch {
    requests: mpsc::UnboundedSender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl Watch {
    pub(super) fn send(&self, request: RequestUnion) -> Result<()> {
        Ok(self.requests.unbounded_send(WatchRequest { request_union: Some(request) })?)
    }

    pub(super) async fn next(&mut self) -> Result<WatchResponse> {
        tokio::time::timeout(PATIENCE, self.responses.message()).await??.context("the watch has ended")
    }

    /// The revisions of all events up to this one.
    pub(super) async fn revisions_until(&mut self, last: i64) -> Result<Vec<i64>> {
        let mut revisions = Vec::new();
        while revisions.last() < Some(&last) {
            let response = self.next().await?;
            ensure!(!response.canceled, "{response:?}");
            revisions.extend(response.events.into_iter().map(|event| event.kv.unwrap_or_default().mod_revision));
        }
        Ok(revisions)
    }
}
