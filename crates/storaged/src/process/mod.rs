//! The node as a process. [`node`] starts the parts in order, and ends them. The [`servers`] start first. The [`runtime`]
//! starts once the viewleaders have accepted the node.

pub mod cli;
pub(crate) mod node;
mod own_troubles;
pub(crate) mod runtime;
pub(crate) mod servers;
pub(crate) mod several_nodes;
