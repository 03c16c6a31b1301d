//! The operator, as a restore sees her.

use daemon::Failure;
use restore::{Meter, Operator, Plan, Stage};
use std::cell::RefCell;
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

/// As [`Silent`], but she reads the notes.
#[derive(Default)]
pub(crate) struct Attentive(pub(crate) RefCell<String>);

impl Operator for Attentive {
    fn note(&self, text: &str) {
        self.0.borrow_mut().push_str(text);
    }

    fn confirm(&self, plan: &Plan<'_>) -> Result<(), Failure> {
        Silent.confirm(plan)
    }

    fn begin(&self, stage: Stage) -> Meter {
        Silent.begin(stage)
    }
}
