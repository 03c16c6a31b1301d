//! Writes that take long to evaluate: thousands of keys on a lease end at once, by a delete, a revocation or their TTL.

use super::fronts::{Caller, Fronts};
use super::history::History;
use crate::workload::WorkloadClient;
use crate::workload::request_outcome::RequestOutcome::Done;
use etcd_front::api::kv_client::KvClient;
use etcd_front::api::lease_client::LeaseClient;
use etcd_front::api::request_op::Request;
use etcd_front::api::*;
use std::time::Duration;

/// The keys of this job begin with this. Only their revisions have several events.
pub(super) const BULK: &str = "bulk-";
/// Together, more than a front deletes without waiting for its turn.
const TRANSACTIONS: usize = 20;
const KEYS_EACH: usize = 128;
const TTL_S: i64 = 8;
const REST: Duration = Duration::from_secs(3);

pub(super) async fn run(fronts: &Fronts, history: &History, worker: WorkloadClient) {
    let mut caller = Caller::new(fronts, worker);
    while caller.worker.next().await {
        if let Some(is_done) = round(&mut caller, history).await {
            let mut records = history.records();
            (records.slow_writes, records.slow_writes_done) =
                (records.slow_writes + 1, records.slow_writes_done + usize::from(is_done));
        }
        tokio::time::sleep(REST).await;
    }
}

/// Returns whether the slow write was answered; `None` if there was none.
async fn round(caller: &mut Caller<'_>, history: &History) -> Option<bool> {
    let grant = LeaseGrantRequest { ttl: TTL_S, id: 0 };
    let granted = caller.call(|channel| async move { LeaseClient::new(channel).lease_grant(grant).await }).await;
    let Done(LeaseGrantResponse { id: lease, .. }) = granted.outcome else { return None };
    for first in (0..TRANSACTIONS * KEYS_EACH).step_by(KEYS_EACH) {
        let put = |number| PutRequest { key: format!("{BULK}{lease}/{number}").into(), lease, ..PutRequest::default() };
        let puts =
            (first..first + KEYS_EACH).map(|number| RequestOp { request: Some(Request::RequestPut(put(number))) });
        let fill = TxnRequest { success: puts.collect(), ..TxnRequest::default() };
        let Done(_) = caller.call(|channel| async { KvClient::new(channel).txn(fill).await }).await.outcome else {
            return None;
        };
    }
    let (key, range_end) = (format!("{BULK}{lease}/").into(), format!("{BULK}{lease}0").into());
    let all = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    let is_done = match caller.worker.random.below(3) {
        0 => {
            let delete = DeleteRangeRequest { key: all.key.clone(), range_end: all.range_end.clone(), prev_kv: false };
            let deleted = caller.call(|channel| async { KvClient::new(channel).delete_range(delete).await }).await;
            matches!(deleted.outcome, Done(_))
        }
        1 => {
            let revoke = LeaseRevokeRequest { id: lease };
            let revoked =
                caller.call(|channel| async move { LeaseClient::new(channel).lease_revoke(revoke).await }).await;
            matches!(revoked.outcome, Done(_))
        }
        _ => return None,
    };
    let left = caller.call(|channel| async { KvClient::new(channel).range(all).await }).await;
    // The keys end together, or not at all.
    if let Done(RangeResponse { count: count @ 1.., .. }) = left.outcome
        && (is_done || count as usize != TRANSACTIONS * KEYS_EACH)
    {
        history.records().violations.push(format!("a slow write has left {count} keys of the lease {lease}"));
    }
    Some(is_done)
}
