//! What operators send to the viewleaders, and what they see of a rebalancing. [`users`](crate::users) has the users.

use crate::convert::{Malformed, nodes_to_wire, required};
use crate::v1;
use crate::v1::operate_request::Operation as Wire;
use types::placement::{Outlook, Spread};
use types::rebalance::{Move, Moves, NodeMoves, Stranded};
use types::{Configure, Duty, Epoch, NodeId, Operation, PartitionId};

impl From<&Operation> for v1::OperateRequest {
    fn from(operation: &Operation) -> Self {
        let operation = match operation {
            Operation::SetDuty { node, duty } => Wire::SetDuty(v1::SetDuty { node: node.0, duty: duty.number() }),
            Operation::SetWeight { node, weight } => Wire::SetWeight(v1::SetWeight { node: node.0, weight: *weight }),
            Operation::Configure(configure) => Wire::Configure(v1::Configure {
                replication: configure.replication.map(u32::from),
                replace_after_ms: configure.replace_after_ms,
                fill_bytes_per_second: configure.fill_bytes_per_second,
                moves_per_node: configure.moves_per_node,
            }),
            Operation::PauseMoves => Wire::Moves(v1::MovesOrder::Pause.into()),
            Operation::ResumeMoves => Wire::Moves(v1::MovesOrder::Resume.into()),
            Operation::AbortMoves => Wire::Moves(v1::MovesOrder::Abort.into()),
            Operation::Recover { planned_on, survivors } => {
                let survivors = survivors
                    .iter()
                    .map(|(partition, nodes)| v1::Survivors { partition: partition.0, nodes: nodes_to_wire(nodes) });
                Wire::Recover(v1::Recover { planned_on: planned_on.0, survivors: survivors.collect() })
            }
            Operation::ContinueAfterLoss => Wire::ContinueAfterLoss(v1::ContinueAfterLoss {}),
            Operation::ChangeUser(change) => Wire::ChangeUser(change.into()),
        };
        v1::OperateRequest { operation: Some(operation), ticket: 0 }
    }
}

impl TryFrom<v1::OperateRequest> for Operation {
    type Error = Malformed;

    fn try_from(request: v1::OperateRequest) -> Result<Self, Malformed> {
        Ok(match required(request.operation, "the operation")? {
            Wire::NumbersAfter(_) | Wire::AddUsers(_) => return Err(Malformed("a step of a restore".to_owned())),
            Wire::SetDuties(_) | Wire::SetGroupSize(_) => return Err(Malformed("no single operation".to_owned())),
            Wire::SetDuty(v1::SetDuty { node, duty }) => {
                Operation::SetDuty { node: NodeId(node), duty: duty_from_wire(duty)? }
            }
            Wire::SetWeight(v1::SetWeight { node, weight }) => Operation::SetWeight { node: NodeId(node), weight },
            Wire::Configure(configure) => Operation::Configure(Configure {
                replication: configure
                    .replication
                    .map(|replicas| u8::try_from(replicas).map_err(|_| Malformed(format!("replication {replicas}"))))
                    .transpose()?,
                replace_after_ms: configure.replace_after_ms,
                fill_bytes_per_second: configure.fill_bytes_per_second,
                moves_per_node: configure.moves_per_node,
            }),
            Wire::Moves(order) => match v1::MovesOrder::try_from(order) {
                Ok(v1::MovesOrder::Pause) => Operation::PauseMoves,
                Ok(v1::MovesOrder::Resume) => Operation::ResumeMoves,
                Ok(v1::MovesOrder::Abort) => Operation::AbortMoves,
                Ok(v1::MovesOrder::None) | Err(_) => return Err(Malformed(format!("unknown order {order} for moves"))),
            },
            Wire::ContinueAfterLoss(_) => Operation::ContinueAfterLoss,
            Wire::ChangeUser(change) => Operation::ChangeUser(change.try_into()?),
            Wire::Recover(v1::Recover { planned_on, survivors }) => Operation::Recover {
                planned_on: Epoch(planned_on),
                survivors: survivors
                    .into_iter()
                    .map(|s| (PartitionId(s.partition), s.nodes.into_iter().map(NodeId).collect()))
                    .collect(),
            },
        })
    }
}

/// # Errors
/// If no duty has this number.
pub fn duty_from_wire(number: u32) -> Result<Duty, Malformed> {
    Duty::from_number(number).ok_or_else(|| Malformed(format!("unknown duty {number}")))
}

impl From<Outlook> for v1::Outlook {
    fn from(outlook: Outlook) -> Self {
        let spread = |Spread { peers_max, peer_pairs, nodes, exposed_partitions, .. }| {
            Some(v1::Spread { peers_max, peer_pairs, nodes, exposed_partitions })
        };
        v1::Outlook {
            group_size: outlook.group_size.to_string(),
            zones_suffice: outlook.zones_suffice,
            hosts_suffice: outlook.hosts_suffice,
            now: spread(outlook.now),
            then: spread(outlook.then),
            unfinished: outlook.unfinished,
            concessions: outlook.concessions,
        }
    }
}

impl From<v1::Outlook> for Outlook {
    fn from(reply: v1::Outlook) -> Self {
        let mut outlook = Outlook::default();
        for (spread, reply) in [(&mut outlook.now, reply.now), (&mut outlook.then, reply.then)] {
            let v1::Spread { peers_max, peer_pairs, nodes, exposed_partitions } = reply.unwrap_or_default();
            (spread.peers_max, spread.peer_pairs) = (peers_max, peer_pairs);
            (spread.nodes, spread.exposed_partitions) = (nodes, exposed_partitions);
        }
        (outlook.group_size, outlook.zones_suffice) =
            (reply.group_size.parse().unwrap_or_default(), reply.zones_suffice);
        outlook.hosts_suffice = reply.hosts_suffice;
        (outlook.unfinished, outlook.concessions) = (reply.unfinished, reply.concessions);
        outlook
    }
}

impl From<Moves> for v1::MovesReply {
    fn from(moves: Moves) -> Self {
        v1::MovesReply {
            error: None,
            epoch: moves.epoch.0,
            paused: moves.paused,
            replace_after_ms: moves.replace_after_ms,
            fill_bytes_per_second: moves.fill_bytes_per_second,
            moves_per_node: moves.moves_per_node,
            underway: moves.underway.into_iter().map(Into::into).collect(),
            planned: moves.planned.into_iter().map(Into::into).collect(),
            nodes: moves.nodes.into_iter().map(Into::into).collect(),
            tolerates_now: moves.tolerates_now,
            tolerates_then: moves.tolerates_then,
            complete: moves.complete,
            stranded: moves.stranded.into_iter().map(Into::into).collect(),
            replication: moves.replication,
            handovers: moves.handovers,
            outlook: Some(moves.outlook.into()),
        }
    }
}

impl TryFrom<v1::MovesReply> for Moves {
    type Error = Malformed;

    fn try_from(reply: v1::MovesReply) -> Result<Self, Malformed> {
        let moves = |list: Vec<v1::Moving>| list.into_iter().map(TryInto::try_into).collect::<Result<_, _>>();
        Ok(Moves {
            epoch: Epoch(reply.epoch),
            paused: reply.paused,
            replication: reply.replication,
            replace_after_ms: reply.replace_after_ms,
            fill_bytes_per_second: reply.fill_bytes_per_second,
            moves_per_node: reply.moves_per_node,
            underway: moves(reply.underway)?,
            planned: moves(reply.planned)?,
            nodes: reply.nodes.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
            tolerates_now: reply.tolerates_now,
            tolerates_then: reply.tolerates_then,
            handovers: reply.handovers,
            complete: reply.complete,
            stranded: reply.stranded.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
            outlook: reply.outlook.unwrap_or_default().into(),
        })
    }
}

impl From<Move> for v1::Moving {
    fn from(moving: Move) -> Self {
        let number = |node: Option<NodeId>| node.unwrap_or_default().0;
        v1::Moving {
            partition: moving.partition.0,
            joins: number(moving.joins),
            leaves: number(moving.leaves),
            primary: number(moving.primary),
            filling: moving.filling,
            keys: moving.keys,
            bytes: moving.bytes,
            blocked: moving.blocked.unwrap_or_default(),
        }
    }
}

impl TryFrom<v1::Moving> for Move {
    type Error = Malformed;

    fn try_from(moving: v1::Moving) -> Result<Self, Malformed> {
        let node = |id: u64| (id != 0).then_some(NodeId(id));
        if moving.joins != 0 && moving.joins == moving.leaves {
            return Err(Malformed(format!("p{} moves from n{} to itself", moving.partition, moving.joins)));
        }
        Ok(Move {
            partition: PartitionId(moving.partition),
            joins: node(moving.joins),
            leaves: node(moving.leaves),
            primary: node(moving.primary),
            filling: moving.filling,
            keys: moving.keys,
            bytes: moving.bytes,
            blocked: (!moving.blocked.is_empty()).then_some(moving.blocked),
        })
    }
}

impl From<NodeMoves> for v1::NodeMoves {
    fn from(node: NodeMoves) -> Self {
        v1::NodeMoves { node: node.node.0, filled_bytes: node.filled_bytes, surplus: node.surplus }
    }
}

impl TryFrom<v1::NodeMoves> for NodeMoves {
    type Error = Malformed;

    fn try_from(node: v1::NodeMoves) -> Result<Self, Malformed> {
        Ok(NodeMoves { node: node_id(node.node)?, filled_bytes: node.filled_bytes, surplus: node.surplus })
    }
}

impl From<Stranded> for v1::Stranded {
    fn from(stranded: Stranded) -> Self {
        v1::Stranded {
            partition: stranded.partition.0,
            members: nodes_to_wire(&stranded.members),
            survivors: nodes_to_wire(&stranded.survivors),
            primary_survives: stranded.primary_survives,
        }
    }
}

impl TryFrom<v1::Stranded> for Stranded {
    type Error = Malformed;

    fn try_from(stranded: v1::Stranded) -> Result<Self, Malformed> {
        let nodes = |list: Vec<u64>| list.into_iter().map(node_id).collect::<Result<Vec<_>, _>>();
        Ok(Stranded {
            partition: PartitionId(stranded.partition),
            members: nodes(stranded.members)?,
            survivors: nodes(stranded.survivors)?,
            primary_survives: stranded.primary_survives,
        })
    }
}

fn node_id(number: u64) -> Result<NodeId, Malformed> {
    if number == 0 { Err(Malformed("a node ID is missing".into())) } else { Ok(NodeId(number)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::access::UserChange;

    /// Guards against a setting that changes although the operator did not mention it, and an order that arrives as
    /// another one.
    #[test]
    fn operations_arrive_as_they_were_sent() {
        let node = NodeId(3);
        for operation in [
            Operation::SetDuty { node, duty: Duty::Draining },
            Operation::SetWeight { node, weight: 70 },
            Operation::Configure(Configure { fill_bytes_per_second: Some(0), ..Configure::default() }),
            Operation::Configure(Configure { replication: Some(5), moves_per_node: Some(1), ..Configure::default() }),
            Operation::PauseMoves,
            Operation::ResumeMoves,
            Operation::AbortMoves,
            Operation::Recover { planned_on: Epoch(9), survivors: vec![(PartitionId(7), vec![node, NodeId(1)])] },
            Operation::ChangeUser(UserChange::Remove { name: "ann".into() }),
        ] {
            assert_eq!(Operation::try_from(v1::OperateRequest::from(&operation)), Ok(operation));
        }
        let replication = Some(256);
        for malformed in [
            None,
            Some(Wire::Moves(0)),
            Some(Wire::Moves(99)),
            Some(Wire::SetDuty(v1::SetDuty { node: 3, duty: 99 })),
            Some(Wire::Configure(v1::Configure { replication, ..Default::default() })),
        ] {
            let request = v1::OperateRequest { operation: malformed, ticket: 0 };
            assert!(Operation::try_from(request.clone()).is_err(), "{request:?}");
        }
    }

    /// Guards against an absent node that is taken for node 0, and against malformed replies that reach the operator.
    #[test]
    fn moves_arrive_as_they_were_sent_and_are_checked() {
        let moving = Move {
            partition: PartitionId(7),
            joins: Some(NodeId(4)),
            leaves: None,
            primary: Some(NodeId(1)),
            filling: true,
            keys: 2,
            bytes: 9,
            blocked: None,
        };
        let blocked = Move { blocked: Some("start n4".into()), ..moving.clone() };
        let stranded = Stranded {
            partition: PartitionId(7),
            members: vec![NodeId(1), NodeId(2)],
            survivors: vec![],
            primary_survives: false,
        };
        let node = NodeMoves { node: NodeId(1), filled_bytes: 5, surplus: None };
        let moves = Moves {
            epoch: Epoch(3),
            underway: vec![moving.clone()],
            planned: vec![blocked],
            nodes: vec![node],
            stranded: vec![stranded],
            ..Moves::default()
        };
        assert_eq!(Moves::try_from(v1::MovesReply::from(moves.clone())), Ok(moves));

        assert!(Move::try_from(v1::Moving { leaves: 4, ..moving.into() }).is_err());
        let nameless = v1::Stranded { partition: 7, survivors: vec![0], ..Default::default() };
        assert!(Stranded::try_from(nameless).is_err());
        let reply = v1::MovesReply { nodes: vec![v1::NodeMoves::default()], ..Default::default() };
        assert!(Moves::try_from(reply).is_err());
    }
}
