//! Gauges whose labels name what is wrong.

use metrics::gauge;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

/// A gauge's name and labels.
type Series = (&'static str, Vec<(&'static str, String)>);

/// The gauges that are 1 while something is wrong with what their labels name. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Raised(Arc<Mutex<BTreeSet<Series>>>);

impl Raised {
    /// Sets these gauges to 1, and resets those to 0 that were raised before and are not among them.
    pub(super) fn set(&self, now: BTreeSet<Series>) {
        let mut before = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for series @ (name, labels) in before.union(&now) {
            gauge!(*name, labels).set(f64::from(now.contains(series)));
        }
        *before = now;
    }
}
