//! Reads, writes, transactions, lists, scans and watches. Begin with [`client`]; [`retry`] decides what the caller is told.

mod answer;
pub(crate) mod cache;
pub(crate) mod client;
mod connecting;
mod fences;
mod first_keys;
pub(crate) mod functions;
mod heads;
mod joint_reads;
pub(crate) mod list;
pub(crate) mod outcome;
pub(crate) mod pager;
mod prefixes;
mod primary_probe;
pub(crate) mod ranges;
mod request_clock;
pub(crate) mod retry;
pub(crate) mod scan;
pub(crate) mod scratch;
pub(crate) mod snapshot;
mod time_limit;
pub(crate) mod transaction;
pub(crate) mod ttls;
mod turns;
pub(crate) mod unchanged;
pub(crate) mod watch;
