//! Ports and connections, with limits on what a client can hold. Also the services that every server offers: the
//! [`admin`] port, the [`relay`] for partial network cuts, and the [`examiner`] for `dhtctl doctor`.

pub mod admin;
mod bounded_stream;
pub mod browser_guard;
pub mod connections;
pub(crate) mod drained_body;
pub(crate) mod examiner;
mod http_server;
pub mod listen;
mod places;
pub(crate) mod plain_refusal;
pub mod read_ahead;
pub mod relay;
