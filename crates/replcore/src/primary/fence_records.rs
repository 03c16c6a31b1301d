//! How many fencing tokens a partition remembers. `fencing.rs` explains when it forgets them.

use types::FencingToken;

/// What a primary knows about the number of its fence records.
#[derive(Clone, Hash, Debug)]
pub(super) struct FenceRecords {
    pub(super) stage: Stage,
    /// The approximate number of records.
    pub(super) count: usize,
    /// With more records, the primary asks which grants have ended.
    pub(super) count_max: usize,
    /// The last token that the stored statement is about, once it has been read. The statement can be long, and says nothing about
    /// new grants.
    pub(super) ended_through: Option<FencingToken>,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(super) enum Stage {
    /// This term has not added a record yet, so it does not matter how many there are.
    Uncounted,
    /// Reads all records for the first time in this term.
    Counting,
    Counted,
    /// Waits for [`Event::GrantsEnded`](crate::Event::GrantsEnded).
    Asking,
    /// Reads all records, because more grants are known to have ended.
    Deleting,
}

impl FenceRecords {
    pub(super) fn new(count_max: usize) -> FenceRecords {
        FenceRecords { stage: Stage::Uncounted, count: 0, count_max, ended_through: None }
    }
}
