//! The viewleaders' log: commands that a member receives, and then applies.

use crate::Target;
use std::collections::BTreeSet;
use types::{
    BootNonce, ClusterId, Duty, Epoch, FencingToken, Incarnation, LeaseId, NodeId, Operation, PartitionCount,
    PartitionId, RequestId, Term,
};
use viewcore::coordination::{Claim, Request};
use viewcore::{Bootstrap, Cause, Change, ClusterState, Command, Coordination, Registration, Step};

pub(super) const TARGET: Target = Target { name: "viewleader_commands", seeds, check };

/// The history of a small cluster.
pub(super) fn history() -> Vec<Command> {
    let bootstrap = Bootstrap {
        cluster: ClusterId(7),
        partition_count: PartitionCount::new(2).expect("a power of two"),
        replication: 2,
        expected_nodes: 2,
    };
    let register = |node: Option<u64>, incarnation, nonce| {
        Command::Register(Registration {
            cluster: if node.is_some() { ClusterId(7) } else { ClusterId::NONE },
            node: node.map(NodeId),
            incarnation: Incarnation(incarnation),
            nonce: BootNonce(nonce),
            address: "host:1".into(),
            http_address: String::new(),
            zone: String::new(),
            weight: 100,
            highest_epoch: Epoch(0),
            highest_promised: Term(0),
        })
    };
    let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
    let placements = vec![(PartitionId(0), nodes(&[1, 2])), (PartitionId(1), nodes(&[2, 1]))];
    let fill = Step::Fill { joins: NodeId(3), leaves: Some(NodeId(1)) };
    let claim = |client: &str, number| Claim {
        client: client.into(),
        lease: LeaseId(1),
        number,
        bound: true,
        value: "value".into(),
    };
    let acquire = |client, number| Request::Acquire { name: "jobs".into(), claim: claim(client, number), wait: true };
    vec![
        Command::Bootstrap(bootstrap),
        register(None, 1, 1),
        register(None, 1, 2),
        register(None, 1, 3),
        Command::Change(Change { placements, ..Change::new(Epoch(4), Cause::FirstMap) }),
        Command::Coordinate(vec![
            Request::Grant { request: RequestId { client: 1, counter: 1 }, ttl_ms: 5_000 },
            acquire("ann", 1),
            acquire("bob", 2),
            Request::KeepAlive(vec![LeaseId(1)]),
            Request::Release { name: "jobs".into(), client: "ann".into(), token: FencingToken(1) },
        ]),
        Command::Change(Change { steps: vec![(PartitionId(0), fill)], ..Change::new(Epoch(5), Cause::Rebalance) }),
        Command::NoteDamage { node: NodeId(1), partition: PartitionId(1), term: Term(5) },
        Command::Operate(Operation::SetDuty { node: NodeId(3), duty: Duty::Cordoned }),
        Command::Activate(vec![(PartitionId(0), Term(5))]),
        register(Some(1), 2, 9),
        Command::Coordinate(vec![Request::PlaceKeys(vec![(LeaseId(1), types::PartitionId(0))])]),
        Command::Coordinate(vec![Request::Revoke(LeaseId(1))]),
        Command::Coordinate(vec![Request::KeysGone(vec![(LeaseId(1), types::PartitionId(0))])]),
        Command::OffsetVersions(1_000),
        Command::SetGroupSize(types::placement::GroupSize::Nodes(8)),
        Command::RaiseLevel { planned_on: Epoch(9), level: types::ProtocolLevel::V0_8 },
        Command::Coordinate(vec![Request::RetireTokens(FencingToken(1_000))]),
    ]
}

fn seeds() -> Vec<Vec<u8>> {
    let history = history();
    (1..=history.len()).map(|count| postcard::to_stdvec(&history[..count]).expect("it can be encoded")).collect()
}

fn check(input: &[u8]) {
    let Ok(commands) = postcard::from_bytes::<Vec<Command>>(input) else { return };
    let encoded = postcard::to_stdvec(&commands).expect("what was decoded can be encoded");
    assert_eq!(postcard::from_bytes::<Vec<Command>>(&encoded).as_ref(), Ok(&commands));
    apply(ClusterState::default(), Coordination::default(), &commands);
}

/// Applies commands like a viewleader, and checks that a snapshot afterwards contains everything.
pub(super) fn apply(mut state: ClusterState, mut coordination: Coordination, commands: &[Command]) {
    for command in commands {
        let _refused = match command {
            Command::Coordinate(requests) => state.coordinate(&mut coordination, requests, &mut BTreeSet::new()),
            command => state.apply(command),
        };
    }
    // A snapshot tells the level by its format.
    state.restore_level(types::ProtocolLevel::V0_7);
    let encoded = postcard::to_stdvec(&(&state, &coordination)).expect("any state can be encoded");
    assert_eq!(postcard::from_bytes(&encoded), Ok((state, coordination)));
}
