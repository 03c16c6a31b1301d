//! Transactions as functions: the function reads, decides and writes, and runs again if what it has read has changed.
//!
//! No server holds a lock while a function runs. A [`Tx`] notes what one run reads, and keeps its writes (`run.rs`). They are
//! committed under the condition that all of that is unchanged. [`Attempts`] is the one loop around it, also for Python.

mod attempts;
mod claim;
mod draft;
mod run;
mod scope;
mod tx;

pub use attempts::Attempts;
pub use tx::Tx;
