//! Translates transaction messages between primaries to and from protobuf.

use bytes::Bytes;
use replcore::{Age, PartResult, TransactionBody, TransactionMessage};
use types::{AttemptId, ErrorCode, FencingToken, PartitionId, RequestId, Seq, Stamp, Term};
use wire::convert::{Malformed, required};
use wire::requests::fence_to_wire;
use wire::transactions::{part_from_wire, part_to_wire, results_from_wire, results_to_wire, step_bytes};
use wire::v1;
use wire::v1::between_partitions::Body as Wire;

/// A message for the primary of `partition`.
pub(crate) fn to_wire(partition: PartitionId, message: TransactionMessage) -> v1::PeerMessage {
    let body = v1::peer_message::Body::BetweenPartitions(body_to_wire(message));
    v1::PeerMessage { partition: partition.0, term: 0, body: Some(body) }
}

pub(super) fn body_to_wire(message: TransactionMessage) -> v1::BetweenPartitions {
    let TransactionMessage { attempt, from, body } = message;
    let body = match body {
        TransactionBody::Prepare { age, part } => {
            let (fence, rank) = (part.fence.as_ref().map(fence_to_wire), part.rank.map(Into::into));
            let (conditions, then, otherwise) = part_to_wire(*part);
            Wire::Prepare(v1::TransactionPrepare {
                stamp: age.stamp.0,
                client: age.request.client,
                counter: age.request.counter,
                conditions,
                then,
                otherwise,
                fence,
                rank,
            })
        }
        TransactionBody::Yes { prepared, result } => Wire::Yes(v1::TransactionYes {
            prepared: prepared.0,
            holds: result.holds,
            then: results_to_wire(result.then),
            otherwise: results_to_wire(result.otherwise),
        }),
        TransactionBody::No { code } => Wire::No(code.number()),
        TransactionBody::Fenced { newest } => Wire::Fenced(newest.0),
        TransactionBody::Commit { prepared, succeeded } => {
            Wire::Commit(v1::TransactionCommit { prepared: prepared.0, succeeded })
        }
        TransactionBody::Abort => Wire::Abort(true),
        TransactionBody::Done => Wire::Done(true),
        TransactionBody::Ask { prepared } => Wire::Ask(prepared.0),
    };
    v1::BetweenPartitions {
        home: attempt.home.0,
        term: attempt.term.0,
        counter: attempt.counter,
        from: from.0,
        body: Some(body),
    }
}

/// # Errors
/// [`Malformed`] if a part is missing.
pub(crate) fn from_wire(message: v1::BetweenPartitions) -> Result<TransactionMessage, Malformed> {
    let v1::BetweenPartitions { home, term, counter, from, body } = message;
    let body = match required(body, "a transaction message's body")? {
        Wire::Prepare(prepare) => TransactionBody::Prepare {
            age: Age {
                stamp: Stamp(prepare.stamp),
                request: RequestId { client: prepare.client, counter: prepare.counter },
            },
            part: Box::new(part_from_wire(
                prepare.conditions,
                prepare.then,
                prepare.otherwise,
                prepare.fence,
                prepare.rank,
            )?),
        },
        Wire::Yes(yes) => TransactionBody::Yes {
            prepared: Seq(yes.prepared),
            result: Box::new(PartResult {
                holds: yes.holds,
                then: results_from_wire(yes.then)?,
                otherwise: results_from_wire(yes.otherwise)?,
            }),
        },
        Wire::No(code) => TransactionBody::No { code: ErrorCode::from_number(code) },
        Wire::Fenced(newest) => TransactionBody::Fenced { newest: FencingToken(newest) },
        Wire::Commit(commit) => TransactionBody::Commit { prepared: Seq(commit.prepared), succeeded: commit.succeeded },
        Wire::Abort(_) => TransactionBody::Abort,
        Wire::Done(_) => TransactionBody::Done,
        Wire::Ask(prepared) => TransactionBody::Ask { prepared: Seq(prepared) },
    };
    let attempt = AttemptId { home: PartitionId(home), term: Term(term), counter };
    Ok(TransactionMessage { attempt, from: PartitionId(from), body })
}

/// An upper estimate of a message's encoded size.
pub(crate) fn wire_bytes(message: &v1::BetweenPartitions) -> usize {
    /// The size of a condition, step or result without its keys and values.
    const OVERHEAD_BYTES: usize = 24;
    let step = |placed: &v1::PlacedStep| OVERHEAD_BYTES + placed.step.as_ref().map_or(0, step_bytes);
    let condition = |one: &v1::KeyCondition| {
        let value = match one.condition.as_ref().and_then(|condition| condition.condition.as_ref()) {
            Some(v1::condition::Condition::Value(value)) => value.len(),
            _ => 0,
        };
        OVERHEAD_BYTES + one.key.len() + value
    };
    let result = |placed: &v1::PlacedResult| match placed.result.as_ref().and_then(|result| result.result.as_ref()) {
        Some(v1::step_result::Result::Found(found)) => OVERHEAD_BYTES + found.value.len(),
        Some(v1::step_result::Result::Inspected(found)) => {
            2 * OVERHEAD_BYTES + found.value.as_ref().map_or(0, Bytes::len)
        }
        Some(v1::step_result::Result::Edited(edited)) => 2 * OVERHEAD_BYTES + edited.sum.as_ref().map_or(0, Bytes::len),
        _ => OVERHEAD_BYTES,
    };
    match &message.body {
        Some(Wire::Prepare(prepare)) => {
            let steps = prepare.then.iter().chain(&prepare.otherwise).map(step).sum::<usize>();
            OVERHEAD_BYTES
                + prepare.rank.map_or(0, |_| 2 * OVERHEAD_BYTES)
                + prepare.fence.as_ref().map_or(0, |fence| fence.name.len() + 12 * (1 + fence.others.len()))
                + steps
                + prepare.conditions.iter().map(condition).sum::<usize>()
        }
        Some(Wire::Yes(yes)) => OVERHEAD_BYTES + yes.then.iter().chain(&yes.otherwise).map(result).sum::<usize>(),
        _ => OVERHEAD_BYTES,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{Condition, Fence, OperationResult, TransactionOperation, TransactionPart};

    /// Guards against a field that is lost or swapped.
    #[test]
    fn a_message_arrives_as_it_was_sent() {
        let key = Bytes::from_static(b"k");
        let part = TransactionPart {
            conditions: vec![(key.clone(), Condition::Present)],
            then: vec![(3, TransactionOperation::Put { key: key.clone(), value: key.clone() })],
            otherwise: vec![(0, TransactionOperation::Get { key: key.clone() })],
            fence: Some(Fence::new(key, FencingToken(7))),
            rank: Some(types::Rank { began: Stamp(2), number: 3, claim_ticks: 4 }),
        };
        let age = Age { stamp: Stamp(5), request: RequestId { client: 6, counter: 7 } };
        let result = PartResult { holds: true, then: vec![(3, OperationResult::NotFound)], otherwise: Vec::new() };
        for body in [
            TransactionBody::Prepare { age, part: Box::new(part) },
            TransactionBody::Yes { prepared: Seq(8), result: Box::new(result) },
            TransactionBody::No { code: ErrorCode::Conflict },
            TransactionBody::Fenced { newest: FencingToken(8) },
            TransactionBody::Commit { prepared: Seq(9), succeeded: false },
            TransactionBody::Abort,
            TransactionBody::Done,
            TransactionBody::Ask { prepared: Seq(10) },
        ] {
            let attempt = AttemptId { home: PartitionId(1), term: Term(2), counter: 3 };
            let message = TransactionMessage { attempt, from: PartitionId(4), body };
            let wire = to_wire(PartitionId(11), message.clone());
            assert_eq!(wire.partition, 11);
            let Some(v1::peer_message::Body::BetweenPartitions(between)) = wire.body else { panic!("{wire:?}") };
            assert!(wire_bytes(&between) > 0);
            assert_eq!(from_wire(between), Ok(message));
        }
    }
}
