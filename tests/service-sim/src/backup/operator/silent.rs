//! The operator, as a restore sees her.

use daemon::Failure;
use restore::{Meter, Operator, Plan, Stage};
use std::sync::Arc;

/// Agrees to everything.
pub(super) struct Silent;

impl Operator for Silent {
    fn note(&self, _: &str) {}

    fn confirm(&self, _: &Plan<'_>) -> Result<(), Failure> {
        Ok(())
    }

    fn begin(&self, _: Stage) -> Meter {
        Arc::new(|_| {})
    }
}
