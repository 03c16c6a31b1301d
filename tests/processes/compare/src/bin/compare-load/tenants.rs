//! The load of Kubernetes control planes: each tenant has 60 watches, and makes one conditional write per second.

use crate::cpu_time::CpuTime;
use anyhow::{Context, Result, anyhow, ensure};
use etcd_front::Source;
use etcd_front::api::compare::{CompareTarget, TargetUnion};
use etcd_front::api::kv_client::KvClient;
use etcd_front::api::watch_client::WatchClient;
use etcd_front::api::*;
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;
use tls::CertificateFiles;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tonic::transport::Channel;
use tonic::{Request, Streaming};

const WATCHES: usize = 60;
const VALUE_BYTES: usize = 500;
const PATIENCE: Duration = Duration::from_secs(30);

struct Tenant {
    channels: Vec<Channel>,
    /// Only the first one gets events.
    watches: Vec<Streaming<WatchResponse>>,
}

/// Each tenant has a directory below `credentials`, with its number as the name.
async fn connect(server: &str, credentials: Option<&Path>, tenant: usize) -> Result<Channel> {
    let file = |name| credentials.map(|directory| directory.join(tenant.to_string()).join(name));
    let tls = CertificateFiles { own: file("client.pem").zip(file("client.key")), authority: file("ca.pem") };
    Source { url: server.to_owned(), tls, user: None }.channel().await.map_err(|why| anyhow!("{server}: {why}"))
}

/// Returns when the first put of this tenant has succeeded.
pub(crate) async fn first_put(server: &str, credentials: Option<&Path>, tenant: usize) -> Result<Value> {
    let put = async || {
        let mut client = KvClient::new(connect(server, credentials, tenant).await?);
        anyhow::Ok(client.put(PutRequest { key: "first".into(), ..PutRequest::default() }).await?)
    };
    let began = Instant::now();
    while let Err(error) = put().await {
        ensure!(began.elapsed() < PATIENCE, error);
        sleep(Duration::from_millis(10)).await;
    }
    Ok(json!({}))
}

async fn prepare(servers: &[String], credentials: Option<&Path>, number: usize) -> Result<Tenant> {
    let mut tenant = Tenant { channels: Vec::new(), watches: Vec::new() };
    for server in servers {
        tenant.channels.push(connect(server, credentials, number).await?);
    }
    for (kind, channel) in tenant.channels.iter().cycle().take(WATCHES).enumerate() {
        let (key, range_end) = (format!("/registry/{kind}/").into(), format!("/registry/{kind}0").into());
        let create = WatchCreateRequest { key, range_end, prev_kv: true, progress_notify: true, ..Default::default() };
        let first = WatchRequest { request_union: Some(watch_request::RequestUnion::CreateRequest(create)) };
        let mut request = Request::new(stream::iter([first]).chain(stream::pending()));
        request.metadata_mut().insert("hasleader", "true".parse()?);
        let mut watch = WatchClient::new(channel.clone()).watch(request).await?.into_inner();
        ensure!(watch.message().await?.is_some_and(|answer| answer.created), "a watch was not created");
        tenant.watches.push(watch);
    }
    Ok(tenant)
}

/// Returns how long after its planned time each write was answered.
async fn write(tenant: &mut Tenant, first_at: Instant, seconds: u64) -> Result<Vec<Duration>> {
    let (key, mut revision, mut latencies) = (bytes::Bytes::from("/registry/0/lease"), 0, Vec::new());
    for (second, channel) in (0..seconds).zip(tenant.channels.iter().cycle()) {
        let planned = first_at + Duration::from_secs(second);
        sleep_until(planned).await;
        let unchanged = Compare {
            key: key.clone(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(revision)),
            ..Compare::default()
        };
        let put = PutRequest { key: key.clone(), value: vec![b'v'; VALUE_BYTES].into(), ..PutRequest::default() };
        let success = vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }];
        let request = TxnRequest { compare: vec![unchanged], success, failure: Vec::new() };
        let answer = KvClient::new(channel.clone()).txn(request).await?.into_inner();
        latencies.push(planned.elapsed());
        ensure!(answer.succeeded, "a conditional write has failed");
        revision = answer.header.unwrap_or_default().revision;
        while timeout(PATIENCE, tenant.watches[0].message()).await??.context("a watch has ended")?.events.is_empty() {}
    }
    Ok(latencies)
}

pub(crate) async fn run(
    servers: &[String],
    credentials: Option<&Path>,
    count: usize,
    seconds: u64,
    pids: &[u32],
) -> Result<Value> {
    let prepared = stream::iter(0..count).map(|number| prepare(servers, credentials, number)).buffered(16);
    let mut tenants: Vec<Tenant> = prepared.try_collect().await?;
    let (began, cpu_time) = (Instant::now(), CpuTime::start(pids)?);
    let first_at = |number| began + Duration::from_secs_f64(number as f64 / count as f64);
    let writes = tenants.iter_mut().enumerate().map(|(number, tenant)| write(tenant, first_at(number), seconds));
    let mut latencies = futures::future::try_join_all(writes).await?.concat();
    sleep_until(began + Duration::from_secs(seconds)).await;
    let cpu_us_per_second = cpu_time.elapsed_us()? as f64 / began.elapsed().as_secs_f64();
    latencies.sort();
    let p99_ms = latencies[latencies.len() * 99 / 100].as_secs_f64() * 1000.0;
    let memory_mib = pids.iter().map(|pid| peak_kib(*pid)).sum::<Result<f64>>()? / 1024.0;
    Ok(json!({ "cpu_us_per_second": cpu_us_per_second, "p99_ms": p99_ms, "memory_mib": memory_mib }))
}

fn peak_kib(pid: u32) -> Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("the peak memory is unknown")?;
    Ok(line.trim_matches(|c: char| !c.is_ascii_digit()).parse()?)
}
