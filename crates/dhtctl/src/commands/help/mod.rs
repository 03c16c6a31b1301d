//! Help for dhtctl itself: examples, manual pages and shell completion.

pub(crate) mod completion;
pub(crate) mod examples;
pub(crate) mod groups;
pub(crate) mod man;
