//! Reaches the servers: the viewleaders ([`leaders`]) for the view, and each storage node on one stream ([`node_stream`]).

mod address_cache;
mod batch_pacer;
pub(crate) mod hedged_call;
pub(crate) mod leaders;
pub(crate) mod node_stream;
pub(crate) mod node_streams;
pub(crate) mod pending;
pub(crate) mod receipts;
pub(crate) mod routes;
pub(crate) mod server_list;
pub(crate) mod view_cache;
