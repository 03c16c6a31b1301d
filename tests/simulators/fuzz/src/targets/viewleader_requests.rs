//! What storage nodes and clients send to viewleaders. The first byte says which. What is accepted then reaches a leader.

use super::viewleader_commands::history;
use crate::Target;
use prost::Message as _;
use std::collections::BTreeSet;
use types::{DirectoryKey, NodeId, Term};
use viewcore::{ClusterState, Command, Coordination, Event, Leader, LeaderSettings};
use wire::v1;
use wire::v1::coordination_request::Request;
use wire::v1::node_message::Message as FromNode;

#[expect(dead_code, reason = "only the decoders are used here")]
#[path = "../../../../../crates/viewleader/src/services/coordination/client_request.rs"]
mod client_request;
#[path = "../../../../../crates/viewleader/src/services/node_messages.rs"]
mod node_messages;

use client_request::ClientRequest;

pub(super) const TARGET: Target = Target { name: "viewleader_requests", seeds, check };

const FROM_NODE: u8 = 0;
const FROM_CLIENT: u8 = 1;

fn seeds() -> Vec<Vec<u8>> {
    let register = v1::Register {
        node: 1,
        cluster: wire::convert::cluster_to_wire(types::ClusterId(7)),
        incarnation: 3,
        boot_nonce: 9,
        address: "host:1".into(),
        weight: 100,
        highest_epoch: 5,
        ..Default::default()
    };
    let heartbeat = v1::Heartbeat {
        epoch: 7,
        serving: vec![v1::Serving { partition: 0, term: 5, behind: vec![2], filled: 3, blocked: true, hindrance: 1 }],
        sizes: vec![v1::PartitionSize { partition: 1, keys: 5, bytes: 500 }],
        doubts: vec!["slow".into()],
        low_space: true,
        ..Default::default()
    };
    let stuck = v1::Stuck { partition: 1, term: 4, unreachable: vec![1], holder: 2, waited_ms: 500 };
    let from_nodes =
        [FromNode::Register(register), FromNode::Heartbeat(heartbeat), FromNode::Stuck(stuck)].map(|message| {
            let message = v1::NodeMessage { message: Some(message) };
            [&[FROM_NODE], &message.encode_to_vec()[..]].concat()
        });
    let acquire = v1::AcquireLock {
        name: "jobs".into(),
        client: "ann".into(),
        lease: 1,
        claim: 3,
        value: "value".into(),
        ..Default::default()
    };
    let lock = v1::FreeLock { name: "jobs".into(), client: "bob".into(), value: "value".into() };
    let from_clients = [
        Request::Grant(v1::GrantLease { client: 1, counter: 2, ttl_ms: 5_000, lock: Some(lock), repeated: false }),
        Request::Keep(v1::KeepLeases { leases: vec![1, 2] }),
        Request::Acquire(acquire),
        Request::Observe(v1::ObserveLock { name: "jobs".into() }),
    ];
    let from_clients = from_clients.map(|request| {
        let message = v1::CoordinationRequest { number: 1, request: Some(request) };
        [&[FROM_CLIENT], &message.encode_to_vec()[..]].concat()
    });
    from_nodes.into_iter().chain(from_clients).collect()
}

/// The state after the history of a small cluster.
fn cluster() -> (ClusterState, Coordination) {
    let (mut state, mut coordination) = (ClusterState::default(), Coordination::default());
    for command in history() {
        let _done = match &command {
            Command::Coordinate(requests) => state.coordinate(&mut coordination, requests, &mut BTreeSet::new()),
            command => state.apply(command),
        };
    }
    (state, coordination)
}

fn check(input: &[u8]) {
    match input.split_first() {
        Some((&FROM_NODE, input)) => {
            if let Ok(v1::NodeMessage { message: Some(message) }) = v1::NodeMessage::decode(input) {
                check_node(message);
            }
        }
        Some((&FROM_CLIENT, input)) => {
            let Ok(message) = v1::CoordinationRequest::decode(input) else { return };
            let Ok(request) = ClientRequest::try_from(message) else { return };
            if request.check().is_ok()
                && let ClientRequest::Change(request) = request
            {
                let (state, mut coordination) = cluster();
                let _outcome = state.coordinate(&mut coordination, &[request], &mut BTreeSet::new());
                assert_eq!(coordination.check(), Ok(()));
            }
        }
        _ => {}
    }
}

fn check_node(message: FromNode) {
    let (mut state, _) = cluster();
    let bootstrap = match history().swap_remove(0) {
        Command::Bootstrap(bootstrap) => bootstrap,
        other => panic!("{other:?} does not create a cluster"),
    };
    let mut leader = Leader::new(LeaderSettings { node_timeout_ms: 1_000, replace_after_ms: 5_000, bootstrap }, 0);
    let count = state.view().expect("the cluster exists").partition_count;
    let events = match message {
        FromNode::Register(register) => {
            let Ok(registration) = node_messages::registration(register) else { return };
            let _outcome = state.apply(&Command::RegisterWithKey(registration, DirectoryKey(7)));
            assert_eq!(state.check(), Ok(()));
            vec![Event::Changed]
        }
        FromNode::Heartbeat(heartbeat) => {
            let Ok(heartbeat) = node_messages::heartbeat(heartbeat, count) else { return };
            (1..=3).map(|node| Event::Heartbeat(NodeId(node), heartbeat.clone())).collect()
        }
        FromNode::Stuck(stuck) => {
            let Ok(partition) = node_messages::existing(stuck.partition, count) else { return };
            let Ok(unreachable) = node_messages::nodes(stuck.unreachable) else { return };
            let (term, holder) = (Term(stuck.term), Some(NodeId(stuck.holder)));
            let stuck = |node| Event::Stuck {
                node,
                partition,
                term,
                unreachable: unreachable.clone(),
                holder,
                waited_ms: None,
            };
            (1..=3).map(|node| stuck(NodeId(node))).collect()
        }
        _ => return,
    };
    let sessions = (1..=3).map(|node| Event::Registered { node: NodeId(node), restarted: false });
    for (now_ms, event) in (0..).step_by(100).zip(sessions.chain(events).chain([const { Event::Tick }; 20])) {
        for effect in leader.step(now_ms, event, &state) {
            if let viewcore::Effect::Propose(command) = effect {
                let _outcome = state.apply(&command);
                assert_eq!(state.check(), Ok(()), "{command:?}");
                leader.step(now_ms, Event::Settled, &state);
            }
        }
    }
}
