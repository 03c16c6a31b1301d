//! Reaches the servers: the viewleaders ([`leaders`]) for the view, and each storage node on one stream ([`node_stream`]).
//! All connections are opened by [`ways`].

mod address_cache;
mod batch_pacer;
mod batch_size;
pub(crate) mod distance;
mod first_contact;
pub(crate) mod hedged_call;
pub(crate) mod leaders;
pub(crate) mod node_stream;
pub(crate) mod node_streams;
pub(crate) mod pending;
pub(crate) mod receipts;
pub(crate) mod routes;
pub(crate) mod server_list;
mod transit;
pub(crate) mod view_cache;
pub(crate) mod watch_streams;
pub(crate) mod ways;
