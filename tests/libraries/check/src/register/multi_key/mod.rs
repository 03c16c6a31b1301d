//! The search for several keys that transactions use together. A transaction sees all of them at the same moment.
//!
//! The answer to a transaction says which branch was taken, what was read, and whether a write replaced something. If a
//! condition names a version that is not known yet, it counts as true if the transaction succeeded or has an unknown
//! outcome. So a transaction with such a condition and an unknown outcome must have no effect if the condition is
//! false.

mod edits;
mod search;
mod unexplained;

pub(super) use registers::Registers;
pub(super) use search::{Failure, search};
pub(super) use unexplained::Unexplained;

mod registers;
#[cfg(test)]
mod tests;
