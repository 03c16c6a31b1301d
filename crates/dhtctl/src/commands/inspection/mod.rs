//! Commands that show a cluster's health, its servers and its partitions.

pub(crate) mod doctor;
pub(crate) mod leaders;
pub(crate) mod nodes;
pub(crate) mod partitions;
pub(crate) mod ring;
pub(crate) mod status;
pub(crate) mod top;
pub(crate) mod verify;
