//! [`Order`]: anything that an operator can tell the viewleaders about the storage nodes.

use types::placement::GroupSize;
use types::{Duty, NodeId, Operation};
use wire::convert::nodes_to_wire;
use wire::v1;
use wire::v1::operate_request::Operation as Wire;

/// An [`Operation`], or one of the orders below. Giving it twice has the same effect as giving it once.
#[derive(Clone, PartialEq, Debug)]
pub struct Order(pub(crate) v1::OperateRequest);

impl Order {
    /// Drains, removes, cordons or uncordons nodes, with one plan for all. All are checked before the first one changes.
    pub fn set_duties(nodes: &[NodeId], duty: Duty) -> Order {
        match *nodes {
            [node] => Order::from(&Operation::SetDuty { node, duty }),
            _ => Order::new(Wire::SetDuties(v1::SetDuties { nodes: nodes_to_wire(nodes), duty: duty.number() })),
        }
    }

    /// Sets how many nodes form a group.
    pub fn set_group_size(size: GroupSize) -> Order {
        Order::new(Wire::SetGroupSize(size.to_string()))
    }

    pub(super) fn new(operation: Wire) -> Order {
        Order(v1::OperateRequest { operation: Some(operation), ticket: 0 })
    }
}

impl From<&Operation> for Order {
    fn from(operation: &Operation) -> Order {
        Order(operation.into())
    }
}
