//! Puts a key on a lease, renews that a few times through any front, and looks when the key ends.

use super::fronts::{Caller, Fronts};
use super::history::History;
use crate::workload::WorkloadClient;
use crate::workload::request_outcome::RequestOutcome::Done;
use etcd_front::api::kv_client::KvClient;
use etcd_front::api::lease_client::LeaseClient;
use etcd_front::api::{LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest};
use std::time::Duration;
use tonic::transport::Channel;
use tonic::{Response, Status};

const TTL_S: i64 = 2;
/// Fronts count whole milliseconds.
const TTL_US: u64 = TTL_S as u64 * 1_000_000 - 2_000;
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// A lease never ends if its key is seen this often after its last renewal, each time after other clients' commits. That takes ten
/// times its TTL at least, and longer if the store is unavailable.
const LOOKS_MAX: usize = 200;

pub(super) async fn run(fronts: &Fronts, history: &History, worker: WorkloadClient) {
    let mut caller = Caller::new(fronts, worker);
    while caller.worker.next().await {
        let grant = LeaseGrantRequest { ttl: TTL_S, id: 0 };
        let granted = caller.call(|channel| async move { LeaseClient::new(channel).lease_grant(grant).await }).await;
        let Done(lease) = granted.outcome else { continue };
        let put = PutRequest { key: format!("leased-{}", lease.id).into(), lease: lease.id, ..PutRequest::default() };
        let get = RangeRequest { key: put.key.clone(), ..RangeRequest::default() };
        let Done(_) = caller.call(|channel| async { KvClient::new(channel).put(put).await }).await.outcome else {
            continue;
        };
        let (mut renewed_us, mut renewals) = (granted.called_us, caller.worker.random.below(30));
        let (mut looks, mut revision) = (0, 0);
        while !caller.worker.load.has_ended() {
            tokio::time::sleep(LOOK_EVERY).await;
            if renewals > 0 {
                renewals -= 1;
                let renewal = caller.call(|channel| renew(channel, lease.id)).await;
                renewed_us = if renewal.outcome == Done(true) { renewal.called_us } else { renewed_us };
            }
            let read = caller.call(|channel| async { KvClient::new(channel).range(get.clone()).await }).await;
            let Done(answer) = read.outcome else { continue };
            let now = answer.header.unwrap_or_default().revision;
            looks += usize::from(std::mem::replace(&mut revision, now) < now && renewals == 0);
            if looks > LOOKS_MAX {
                let lasted_s = (read.answered_us - renewed_us) / 1_000_000;
                history.records().violations.push(format!("a lease of {TTL_S} s lasts {lasted_s} s after its renewal"));
                break;
            }
            if answer.kvs.is_empty() {
                let (lasted_us, mut records) = (read.answered_us - renewed_us, history.records());
                records.leases += 1;
                records.violations.extend(
                    (lasted_us < TTL_US).then(|| format!("a lease has ended {lasted_us} µs after its renewal")),
                );
                break;
            }
        }
    }
}

/// Returns whether the lease still lasts.
async fn renew(channel: Channel, id: i64) -> Result<Response<bool>, Status> {
    let mut answers =
        LeaseClient::new(channel).lease_keep_alive(futures::stream::iter([LeaseKeepAliveRequest { id }])).await?;
    Ok(Response::new(answers.get_mut().message().await?.is_some_and(|answer| answer.ttl > 0)))
}
