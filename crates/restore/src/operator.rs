//! What a restore tells and asks the person who runs it.

use crate::changes::Changes;
use daemon::Failure;
use std::sync::Arc;

pub trait Operator {
    /// One line that needs no answer.
    fn note(&self, text: &str);

    /// Shows what would change, before anything does.
    ///
    /// # Errors
    /// If the operator doesn't agree.
    fn confirm(&self, plan: &Plan<'_>) -> Result<(), Failure>;

    /// The stage lasts until the meter is dropped.
    fn begin(&self, stage: Stage) -> Meter;
}

/// Adds to the work that is done in a [`Stage`].
pub type Meter = Arc<dyn Fn(u64) + Send + Sync>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    /// The meter counts bytes, up to this total.
    Reading { bytes: u64 },
    /// The meter counts keys.
    Writing,
}

pub struct Plan<'a> {
    /// A sentence that the changes complete, such as `in the prefix "a/", this would`.
    pub heading: String,
    pub changes: &'a Changes,
    /// A change that concerns no key.
    pub remark: Option<&'static str>,
}
