//! The namespaces of a front: which are in its memory, and what it reports about them.

pub(super) mod front_core;
pub(super) mod hosted;
pub(super) mod report;
pub(super) mod tenant;
mod unserved;
