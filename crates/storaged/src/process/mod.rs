//! The node as a process. [`node`] starts its parts in order, and ends them: first the [`servers`], then the [`runtime`], once
//! the viewleaders have accepted it.

pub mod cli;
pub(crate) mod node;
mod own_troubles;
pub(crate) mod runtime;
pub(crate) mod servers;
pub(crate) mod several_nodes;
