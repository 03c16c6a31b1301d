//! The operator. She runs followers and restores, and does what their errors say.

mod followers;
mod restores;
mod silent;
mod times;

pub(crate) use followers::{Followers, until_point};
pub(crate) use restores::keep_restoring;
