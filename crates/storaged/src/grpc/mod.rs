//! The gRPC services of a storage node.
//!
//! - [`kv`]: clients' requests; [`requests`] decodes them and hands them to the shards.
//! - [`backlog`]: a stream's requests that wait for memory for their answers.
//! - [`held_answers`]: counts the memory of unary responses until they are sent.
//! - [`peer`]: the streams that peers open.
//! - [`scratch`]: names and values that only this process keeps, in memory.
//! - [`verification`]: starts a verification or a compaction of the node's data.
//! - [`leaders`]: the view, for clients that reach no viewleader.

mod backlog;
pub(crate) mod held_answers;
pub(crate) mod kv;
pub(crate) mod leaders;
pub(crate) mod peer;
mod requests;
pub(crate) mod scratch;
pub(crate) mod verification;
