//! Who sends a request, as the connection's certificate or the request's token proves.

use crate::NodeId;
use std::fmt;

/// Who sends a request.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Caller {
    /// Anyone who reaches a port of a cluster without encryption. Everything is allowed there.
    Unsecured,
    /// A viewleader of this cluster, by its member ID.
    Viewleader(u64),
    /// A storage node of this cluster.
    Node(NodeId),
    /// A machine that was admitted to this cluster, and is neither of these yet.
    Host(String),
    /// A person or a program, by the name under which the viewleaders know it.
    User(String),
    /// Someone without a valid certificate or token, in a cluster that asks for one.
    Anonymous,
}

impl fmt::Display for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Caller::Unsecured => write!(f, "anyone"),
            Caller::Viewleader(member) => write!(f, "viewleader {member}"),
            Caller::Node(node) => write!(f, "node {node}"),
            Caller::Host(name) => write!(f, "host {name}"),
            Caller::User(name) => write!(f, "user {name}"),
            Caller::Anonymous => write!(f, "a stranger"),
        }
    }
}
