//! The gRPC services of a storage node.
//!
//! - [`kv`]: what clients ask; [`requests`] decodes it and hands it out.
//! - [`held_answers`]: counts the memory of single answers until they have left.
//! - [`watch`]: the stream of changes that a client watches.
//! - [`peer`]: the streams that peers open.
//! - [`scratch`]: a memory of this node alone.
//! - [`verification`]: makes the node check its disk.
//! - [`leaders`]: the view, for clients that reach no viewleader.

pub(crate) mod held_answers;
pub(crate) mod kv;
pub(crate) mod leaders;
pub(crate) mod peer;
mod requests;
pub(crate) mod scratch;
pub(crate) mod verification;
pub(crate) mod watch;
