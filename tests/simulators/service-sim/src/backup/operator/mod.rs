//! The operator. She runs archivers and restores, and does what their errors say.

mod archivers;
mod restores;
mod rivals;
mod silent;
mod small_target;
mod times;

pub(crate) use archivers::{Archivers, archiver, until_point};
pub(crate) use restores::restore_during;
pub(crate) use rivals::restore_twice_at_once;
pub(crate) use silent::Attentive;
pub(crate) use small_target::fill_a_small_target;
pub(crate) use times::ask_for_the_newest;
