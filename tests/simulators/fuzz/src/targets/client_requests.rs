//! What clients send to storage nodes, and operators and clients to viewleaders.

use crate::Target;
use bytes::Bytes;
use prost::Message;
use types::rebalance::Moves;
use types::{
    Condition, Configure, Duty, Edit, Epoch, Excerpt, Fence, FencingToken, HashEdit, LeaseId, Lifetime, Mutation,
    MutationKind, NodeId, Operation, PartitionCount, PartitionId, RequestId, Seq, Stamp, Transaction,
    TransactionOperation,
};
use wire::requests::ClientOperation;
use wire::v1;

pub(super) const TARGET: Target = Target { name: "client_requests", seeds, check };

fn seeds() -> Vec<Vec<u8>> {
    let key = Bytes::from_static(b"key");
    let (id, stamp) = (RequestId { client: 7, counter: 8 }, Stamp(1_700_000_000_000));
    let fence = Some(Fence::new("jobs", FencingToken(7)));
    let mutate = |kind, condition| {
        ClientOperation::Mutate(Mutation { key: key.clone(), kind, condition, fence: fence.clone() }, id, stamp)
    };
    let expiring = |lifetime| MutationKind::PutExpiring { value: "value".into(), lifetime };
    let transaction = Transaction {
        conditions: vec![(key.clone(), Condition::Version(Seq(4))), ("other".into(), Condition::Absent)],
        then: vec![TransactionOperation::Put { key: key.clone(), value: "value".into() }],
        otherwise: vec![
            TransactionOperation::Get { key: key.clone() },
            TransactionOperation::Delete { key: "other".into() },
            TransactionOperation::Edit {
                key: key.clone(),
                condition: Condition::None,
                edit: Edit::Hash(HashEdit::Set(vec![("field".into(), "value".into())])),
            },
            TransactionOperation::Inspect { key: key.clone(), value: Excerpt::Fields(vec!["field".into()]) },
        ],
        fence: fence.clone(),
    };
    let range = types::KeyRange::of_prefix("{tag}/".into()).after(b"{tag}/a").before("{tag}/z".into());
    let (on_failure, log) = (types::OnFailure::Cancel, wire::requests::LogOutcome::Always);
    let rank = types::Rank { began: stamp, number: 3, claim_ticks: 4 };
    let transact = |ranges| {
        ClientOperation::Transact(Box::new(transaction.clone()), on_failure, log, ranges, Some(rank), id, stamp)
    };
    let operations = [
        ClientOperation::Get(key.clone()),
        mutate(MutationKind::Put("value".into()), Condition::Value("old".into())),
        mutate(expiring(Lifetime::Milliseconds(5_000)), Condition::Present),
        mutate(expiring(Lifetime::Lease(LeaseId(3))), Condition::None),
        mutate(MutationKind::Delete, Condition::None),
        transact(Vec::new()),
        transact(vec![types::ListedRange::new(range.clone(), types::Seq(7))]),
        ClientOperation::ReadRange(Box::new(wire::ranges::RangeRead {
            query: types::RangeQuery::new(range, types::RangePurpose::List),
            partitions: vec![(PartitionId(2), types::Seq(0)), (PartitionId(3), types::Seq(9))],
        })),
        ClientOperation::Collect(vec![key.clone(), "other".into()]),
    ];
    let scan = v1::Scan { partition: 2, prefix: "k".into(), after: "ka".into(), records_max: 10, ..Default::default() };
    let operations = operations.iter().map(ClientOperation::to_wire).chain([v1::request::Operation::Scan(scan)]);
    let request = |operation| v1::Request { operation: Some(operation), ..Default::default() };
    let orders = [
        Operation::SetDuty { node: NodeId(3), duty: Duty::Draining },
        Operation::Configure(Configure { replication: Some(3), moves_per_node: Some(4), ..Configure::default() }),
        Operation::Recover { planned_on: Epoch(9), survivors: vec![(PartitionId(1), vec![NodeId(1), NodeId(2)])] },
    ];
    let requests = operations.map(|operation| request(operation).encode_to_vec());
    requests.chain(orders.iter().map(|order| v1::OperateRequest::from(order).encode_to_vec())).collect()
}

fn check(input: &[u8]) {
    let operation = v1::Request::decode(input).ok().and_then(|request| {
        let operation = request.operation;
        ClientOperation::from_wire(operation).ok()
    });
    if let Some(operation) = operation {
        assert_eq!(ClientOperation::from_wire(Some(operation.to_wire())).as_ref(), Ok(&operation));
        let count = PartitionCount::new(16).expect("a power of two");
        if let ClientOperation::Transact(transaction, ..) = &operation {
            let parts = transaction.split(count);
            assert_eq!(parts.first().map(|(home, _)| *home), Some(operation.partition(count)));
        }
        let _partition = (operation.partition(count), operation.changes(), operation.stamp(), operation.fence());
    }
    if let Ok(Ok(order)) = v1::OperateRequest::decode(input).map(Operation::try_from) {
        assert_eq!(Operation::try_from(v1::OperateRequest::from(&order)), Ok(order));
    }
    if let Ok(Ok(moves)) = v1::MovesReply::decode(input).map(Moves::try_from) {
        assert_eq!(Moves::try_from(v1::MovesReply::from(moves.clone())), Ok(moves));
    }
}
