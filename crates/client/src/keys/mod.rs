//! Reads, writes, transactions, scans and watches. Begin with [`client`]; [`retry`] decides what the caller is told.

pub(crate) mod client;
mod heads;
pub(crate) mod outcome;
mod prefixes;
mod request_clock;
pub(crate) mod retry;
pub(crate) mod scan;
pub(crate) mod scratch;
mod time_limit;
pub(crate) mod transaction;
pub(crate) mod ttls;
pub(crate) mod watch;
