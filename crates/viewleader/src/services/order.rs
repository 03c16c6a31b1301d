//! An operator's order, and the Raft commands that carry it out.

use std::collections::BTreeSet;
use types::{Duty, ErrorCode, NodeId, Operation};
use viewcore::cluster_state::NODES_MAX;
use viewcore::{ClusterState, Command};
use wire::convert::{Malformed, error};
use wire::operations::duty_from_wire;
use wire::v1;
use wire::v1::operate_request::Operation as Wire;

#[derive(Debug)]
pub(super) enum Order {
    /// Sets the duty of these nodes. There is at least one node, and none occurs twice.
    Duties(Vec<NodeId>, Duty),
    Single(Command),
}

impl Order {
    pub(super) fn of(request: v1::OperateRequest) -> Result<Order, v1::Error> {
        let order = match request.operation {
            Some(Wire::SetDuty(v1::SetDuty { node, duty })) => duties(vec![node], duty),
            Some(Wire::SetDuties(v1::SetDuties { nodes, duty })) => duties(nodes, duty),
            Some(Wire::SetGroupSize(size)) => {
                let size = size.parse().map_err(|why| Malformed(format!("group-size: {why}")));
                size.map(Command::SetGroupSize).map(Order::Single)
            }
            Some(Wire::NumbersAfter(after)) => Ok(Order::Single(Command::OffsetVersions(after))),
            Some(Wire::AddUsers(users)) => users.try_into().map(Command::AddUsers).map(Order::Single),
            _ => request.try_into().map(Command::Operate).map(Order::Single),
        };
        order.map_err(|malformed| error(ErrorCode::Invalid, malformed.to_string()))
    }

    pub(super) fn commands(&self, state: &ClusterState) -> Vec<Command> {
        match self {
            Order::Duties(nodes, duty) => state.commands_for_duty(nodes, *duty),
            Order::Single(command) => vec![command.clone()],
        }
    }

    /// Describes the order for logs.
    pub(super) fn words(&self) -> String {
        match self {
            Order::Duties(nodes, duty) => {
                let words = nodes.iter().map(|node| format!("{:?}", Operation::SetDuty { node: *node, duty: *duty }));
                Vec::from_iter(words).join(", ")
            }
            Order::Single(Command::Operate(Operation::ChangeUser(change))) => change.to_string(),
            Order::Single(Command::Operate(operation)) => format!("{operation:?}"),
            Order::Single(Command::AddUsers(users)) => format!("restore {} users", users.iter().len()),
            Order::Single(command) => format!("{command:?}"),
        }
    }
}

fn duties(nodes: Vec<u64>, duty: u32) -> Result<Order, Malformed> {
    if nodes.is_empty() || nodes.len() > NODES_MAX {
        return Err(Malformed(format!("an order names 1 to {NODES_MAX} nodes, not {}", nodes.len())));
    }
    let distinct = BTreeSet::from_iter(nodes.into_iter().map(NodeId));
    Ok(Order::Duties(distinct.into_iter().collect(), duty_from_wire(duty)?))
}
