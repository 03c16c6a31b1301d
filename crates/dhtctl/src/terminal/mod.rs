//! What commands print: results on stdout, and progress on stderr.

pub(crate) mod output;
pub(crate) mod progress;
pub(crate) mod question;
pub(crate) mod waiting;
