//! Commands that read and write keys.

pub(crate) mod batch;
mod cursor_file;
pub(crate) mod incr;
pub(crate) mod list;
pub(crate) mod loose_flag;
mod prefix_flags;
pub(crate) mod prefixes;
pub(crate) mod range;
pub(crate) mod scan;
pub(crate) mod scratch;
pub(crate) mod single_key;
pub(crate) mod ttl;
pub(crate) mod txn;
pub(crate) mod watch;
