//! The operator. She runs archivers and restores, and does what their errors say.

mod archivers;
mod restores;
mod silent;
mod times;

pub(crate) use archivers::{Archivers, archiver, until_point};
pub(crate) use restores::keep_restoring;
pub(crate) use silent::Attentive;
pub(crate) use times::ask_for_the_newest;
