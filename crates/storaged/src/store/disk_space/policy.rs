//! Decides which new values a partition takes. The table at the top of [`disk_space`](super) is the summary.

use types::{Edit, ErrorCode, NodeId, PartitionId, TransactionOperation, View};
use wire::requests::ClientOperation;

/// The partitions in which a request stores values. Deletes are left out.
pub(crate) fn stores_values_in(operation: &ClientOperation, view: &View) -> Vec<PartitionId> {
    match operation {
        ClientOperation::Mutate(mutation, ..) if mutation.kind.value().is_some() => {
            vec![view.partition_of(&mutation.key)]
        }
        ClientOperation::Transact(transaction, ..) => {
            let stores = |operation: &&TransactionOperation| match operation {
                TransactionOperation::Put { .. } => true,
                TransactionOperation::Edit { edit: Edit::UnlessHash(edit), .. } => **edit != Edit::Delete,
                TransactionOperation::Edit { edit, .. } => *edit != Edit::Delete,
                _ => false,
            };
            let operations = transaction.then.iter().chain(&transaction.otherwise);
            operations.filter(stores).map(|operation| view.partition_of(operation.key())).collect()
        }
        _ => Vec::new(),
    }
}

/// Whether the partition can commit without any node that has little space.
pub(crate) fn majority_has_room(replicas: &[NodeId], has_room: impl Fn(NodeId) -> bool) -> bool {
    replicas.iter().filter(|node| has_room(**node)).count() > replicas.len() / 2
}

/// The error with which a partition refuses new values, or `None` if it takes them. `replicas` begin with the primary.
pub(crate) fn refusal(replicas: &[NodeId], has_room: impl Fn(NodeId) -> bool) -> Option<ErrorCode> {
    let primary_has_room = replicas.first().is_some_and(|primary| has_room(*primary));
    match majority_has_room(replicas, has_room) {
        false => Some(ErrorCode::DiskFull),
        // The viewleaders are about to make another replica the primary, so clients should try again.
        true if !primary_has_room => Some(ErrorCode::Unavailable),
        true => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use types::{ClusterId, Condition, Mutation, MutationKind, PartitionCount, RequestId, Stamp, Transaction};

    /// Guards against one full disk that stops a partition, and against values that only a minority has room for.
    #[test]
    fn a_majority_with_room_is_enough() {
        let refusal = |replicas: &[u64], low: &[u64]| {
            let replicas: Vec<NodeId> = replicas.iter().copied().map(NodeId).collect();
            refusal(&replicas, |node| !low.contains(&node.0))
        };
        assert_eq!(refusal(&[1, 2, 3], &[]), None);
        assert_eq!(refusal(&[1, 2, 3], &[3, 9]), None);
        assert_eq!(refusal(&[1, 2, 3], &[1]), Some(ErrorCode::Unavailable), "another node is about to lead");
        assert_eq!(refusal(&[1, 2, 3], &[2, 3]), Some(ErrorCode::DiskFull));
        assert_eq!(refusal(&[1, 2], &[2]), Some(ErrorCode::DiskFull));
        assert_eq!(refusal(&[1], &[1]), Some(ErrorCode::DiskFull));
    }

    /// Guards against deletes that are refused while the disk is full: they are what makes room.
    #[test]
    fn only_values_need_room() {
        let view = View::new(ClusterId(1), PartitionCount::new(256).unwrap(), 3);
        let (id, stamp) = (RequestId { client: 1, counter: 1 }, Stamp(1));
        let mutation = |kind| {
            let mutation = Mutation { key: Bytes::from_static(b"a"), kind, condition: Condition::None, fence: None };
            ClientOperation::Mutate(mutation, id, stamp)
        };
        let a = view.partition_of(b"a");
        assert_eq!(stores_values_in(&mutation(MutationKind::Put(Bytes::new())), &view), [a]);
        assert_eq!(stores_values_in(&mutation(MutationKind::Delete), &view), []);
        let put = |key: &'static str| TransactionOperation::Put { key: key.into(), value: Bytes::new() };
        let delete = |key: &'static str| TransactionOperation::Delete { key: key.into() };
        let transact = |then, otherwise| {
            ClientOperation::Transact(
                Box::new(Transaction { then, otherwise, ..Transaction::default() }),
                Default::default(),
                Default::default(),
                Vec::new(),
                None,
                id,
                stamp,
            )
        };
        assert_eq!(stores_values_in(&transact(vec![delete("a")], vec![delete("b")]), &view), []);
        let both = transact(vec![delete("b"), put("a")], vec![put("c")]);
        assert_eq!(stores_values_in(&both, &view), [a, view.partition_of(b"c")]);
        assert_eq!(stores_values_in(&ClientOperation::Get(Bytes::from_static(b"a")), &view), []);
    }
}
