//! Reads and writes a few keys, which are replaced every few seconds, and compacts now and then.

use super::fronts::{Caller, Fronts};
use super::history::{History, REGISTERS};
use crate::error::Error;
use crate::workload::WorkloadClient;
use crate::workload::request_outcome::RequestOutcome;
use bytes::Bytes;
use check::register::{Action, Operation, Response};
use check::watches::Write;
use etcd_front::api::compare::{CompareTarget, TargetUnion};
use etcd_front::api::kv_client::KvClient;
use etcd_front::api::request_op::Request;
use etcd_front::api::response_op::Response as Answer;
use etcd_front::api::*;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use types::{Condition, MutationKind, Record, Seq, WriteOutcome};

const KEYS: usize = 4;
const GENERATION_US: u64 = 4_000_000;
/// Watchers that are further behind have to start over.
const REVISIONS_KEPT: i64 = 300;
const PATIENCE: Duration = Duration::from_secs(60);

fn found(version: Option<&KeyValue>) -> Response {
    version.map_or(Response::NotFound, |it| {
        Response::Found(Record { seq: Seq(it.mod_revision as u64), value: it.value.clone() })
    })
}

pub(super) async fn run(fronts: &Fronts, history: &History, worker: WorkloadClient) {
    let (mut caller, mut seen, mut count) = (Caller::new(fronts, worker), BTreeMap::new(), 0);
    while caller.worker.next().await {
        let (client, generation) = (caller.worker.number, caller.worker.load.now_us() / GENERATION_US);
        let key = Bytes::from(format!("{REGISTERS}{generation}-{}", caller.worker.random.below(KEYS)));
        count += 1;
        let put = MutationKind::Put(format!("{client}-{count}").into());
        let (kind, condition) = match caller.worker.random.below(200) {
            0 => {
                let compaction =
                    CompactionRequest { revision: history.records().revision - REVISIONS_KEPT, physical: false };
                if compaction.revision > 0 {
                    caller.call(|channel| async move { KvClient::new(channel).compact(compaction).await }).await;
                }
                continue;
            }
            1..80 => {
                let get = RangeRequest { key: key.clone(), ..RangeRequest::default() };
                let read = caller.call(|channel| async { KvClient::new(channel).range(get).await }).await;
                let RequestOutcome::Done(answer) = read.outcome else { continue };
                seen.extend(answer.kvs.first().map(|version| (key.clone(), Seq(version.mod_revision as u64))));
                let (called_at, answered_at, response) = (read.called_us, read.answered_us, found(answer.kvs.first()));
                history.records().operations.push(Operation {
                    client,
                    key,
                    called_at,
                    answered_at,
                    action: Action::Get,
                    response,
                });
                continue;
            }
            80..100 => (MutationKind::Delete, Condition::None),
            100..150 => (put, seen.remove(&key).map_or(Condition::Absent, Condition::Version)),
            _ => (put, Condition::None),
        };
        write(&mut caller, history, key, kind, condition).await;
    }
    history.records().writers -= 1;
}

fn transaction(key: &Bytes, kind: &MutationKind, condition: &Condition) -> TxnRequest {
    let is_at = |revision: u64| Compare {
        key: key.clone(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(revision as i64)),
        ..Compare::default()
    };
    let compare = match condition {
        Condition::Absent => vec![is_at(0)],
        Condition::Version(version) => vec![is_at(version.0)],
        _ => Vec::new(),
    };
    let write = match kind.value() {
        Some(value) => Request::RequestPut(PutRequest {
            key: key.clone(),
            value: value.clone(),
            prev_kv: true,
            ..Default::default()
        }),
        None => Request::RequestDeleteRange(DeleteRangeRequest { key: key.clone(), ..Default::default() }),
    };
    let read = Request::RequestRange(RangeRequest { key: key.clone(), ..RangeRequest::default() });
    let [success, failure] = [write, read].map(|request| vec![RequestOp { request: Some(request) }]);
    TxnRequest { compare, success, failure }
}

async fn write(caller: &mut Caller<'_>, history: &History, key: Bytes, kind: MutationKind, condition: Condition) {
    let request = transaction(&key, &kind, &condition);
    let timed = caller.call(|channel| async { KvClient::new(channel).txn(request).await }).await;
    let response = match &timed.outcome {
        RequestOutcome::NotDone => return,
        RequestOutcome::Unknown => Response::Unknown,
        RequestOutcome::Done(answer) => {
            let version = Seq(answer.header.unwrap_or_default().revision as u64);
            match answer.responses.first().and_then(|first| first.response.as_ref()) {
                Some(Answer::ResponsePut(put)) => {
                    Response::Written(WriteOutcome { version, replaced: put.prev_kv.is_some() })
                }
                Some(Answer::ResponseDeleteRange(delete)) if delete.deleted == 0 => Response::NotFound,
                Some(Answer::ResponseDeleteRange(_)) => Response::Written(WriteOutcome { version, replaced: true }),
                Some(Answer::ResponseRange(range)) => {
                    Response::ConditionFailed(range.kvs.first().map(|version| Seq(version.mod_revision as u64)))
                }
                _ => return history.records().violations.push(format!("a transaction was answered with {answer:?}")),
            }
        }
    };
    let (outcome, version) = match &response {
        Response::Written(written) => (check::Outcome::Done, Some(written.version.0)),
        Response::Unknown => (check::Outcome::Unknown, None),
        _ => (check::Outcome::NotDone, None),
    };
    let (client, called_at, value, mut records) =
        (caller.worker.number, timed.called_us, kind.value().cloned(), history.records());
    records.revision = records.revision.max(version.unwrap_or_default() as i64);
    records.writes.push(Write {
        client,
        key: key.clone(),
        value,
        version,
        called_at,
        answered_at: timed.answered_at(),
        outcome,
    });
    let action = Action::Mutate { kind, condition };
    records.operations.push(Operation { client, key, called_at, answered_at: timed.answered_us, action, response });
}

/// Reads all keys through each front, once the last leases have ended.
pub(super) async fn read_back(fronts: &Fronts, history: &History) -> Result<(), Error> {
    let began = Instant::now();
    for front in 0..2 {
        let all = loop {
            match read_all(fronts, front).await {
                Some(all) if all.keys().all(|key| key.starts_with(REGISTERS.as_bytes())) => break all,
                _ if began.elapsed() < PATIENCE => tokio::time::sleep(Duration::from_millis(100)).await,
                Some(_) => return Err(Error::Cluster("a key of an etcd lease outlives its renewals".to_owned())),
                None => return Err(Error::Cluster("an etcd front does not answer".to_owned())),
            }
        };
        let operations = &mut history.records().operations;
        let called_at = operations.iter().map(|operation| operation.answered_at).max().unwrap_or_default() + 1;
        for key in
            BTreeSet::from_iter(operations.iter().map(|operation| operation.key.clone()).chain(all.keys().cloned()))
        {
            let (response, answered_at) = (found(all.get(&key)), called_at + 1);
            operations.push(Operation { client: u64::MAX, key, called_at, answered_at, action: Action::Get, response });
        }
    }
    Ok(())
}

async fn read_all(fronts: &Fronts, front: usize) -> Option<BTreeMap<Bytes, KeyValue>> {
    let all = RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..RangeRequest::default() };
    let answer = KvClient::new(fronts.connect(front).await?).range(all).await.ok()?.into_inner();
    Some(answer.kvs.into_iter().map(|version| (version.key.clone(), version)).collect())
}
