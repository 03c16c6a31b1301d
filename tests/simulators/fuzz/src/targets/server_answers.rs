//! What clients receive from servers. The views among it have a target of their own.

use crate::Target;
use client::{ClusterStatus, LeaseStatus, LockStatus};
use prost::Message as _;
use types::rebalance::Moves;
use types::{OperationResult, Page};
use wire::v1;
use wire::v1::response::Result as Answer;

pub(super) const TARGET: Target = Target { name: "server_answers", seeds, check };

fn seeds() -> Vec<Vec<u8>> {
    let found = v1::Found { value: "value".into(), version: 7 };
    let item = v1::Item { key: "key".into(), value: "value".into(), version: 7, ..Default::default() };
    let page = v1::Page { items: vec![item], at: 9, boot: 7, draft_term: 3, more: true, resume: "key".into() };
    let step = v1::StepResult { result: Some(v1::step_result::Result::Found(found.clone())) };
    let transacted = v1::Transacted { succeeded: true, results: vec![step], durable_on: 2, term: 3, logged: true };
    let answers = [Answer::Found(found), Answer::Page(page), Answer::Transacted(transacted)];
    let answers = answers.map(|result| v1::Response { result: Some(result), ..Default::default() }.encode_to_vec());
    let node = v1::Node { id: 1, address: "host:1".into(), weight: 100, alive: true, ..Default::default() };
    let member = v1::Member { id: 1, name: "leader-1".into(), role: "leader".into(), ..Default::default() };
    let status = v1::StatusReply {
        cluster: wire::convert::cluster_to_wire(types::ClusterId(7)),
        epoch: 9,
        members: vec![member],
        nodes: vec![v1::NodeStatus { node: Some(node), heartbeat_age_ms: Some(5), ..Default::default() }],
        alarms: vec!["alarm".into()],
        ..Default::default()
    };
    let lock = v1::LockInfo { name: "jobs".into(), client: "ann".into(), token: 3, ..Default::default() };
    let lease = v1::LeaseInfo { lease: 1, ttl_ms: 5_000, remaining_ms: 3_000, locks: vec!["jobs".into()] };
    answers.into_iter().chain([status.encode_to_vec(), lock.encode_to_vec(), lease.encode_to_vec()]).collect()
}

fn check(input: &[u8]) {
    match v1::Response::decode(input).ok().and_then(|response| response.result) {
        Some(Answer::Page(page)) => drop(Page::from(page)),
        Some(Answer::Transacted(transacted)) => {
            let _results: Result<Vec<_>, _> = transacted.results.into_iter().map(OperationResult::try_from).collect();
        }
        _ => {}
    }
    let _status = v1::StatusReply::decode(input).map(ClusterStatus::try_from);
    let _moves = v1::MovesReply::decode(input).map(Moves::try_from);
    let _lock = v1::LockInfo::decode(input).map(LockStatus::from);
    let _lease = v1::LeaseInfo::decode(input).map(LeaseStatus::from);
}
