//! Gauges whose labels come and go, such as the name of a sick node.

use metrics::gauge;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A gauge's name and labels.
type Series = (&'static str, Vec<(&'static str, String)>);

/// The series that were set last time. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Raised(Arc<Mutex<BTreeMap<Series, f64>>>);

impl Raised {
    /// Sets these gauges, and resets the others of the last call to 0. Each is written once, because a scrape can come at any time.
    pub(super) fn set(&self, now: BTreeMap<Series, f64>) {
        let mut before = self.0.lock();
        let ended = before.keys().filter(|series| !now.contains_key(series)).map(|series| (series, &0.0));
        for ((name, labels), value) in ended.chain(&now) {
            gauge!(*name, labels).set(*value);
        }
        *before = now;
    }
}
