//! Shares a front's open files among the connections of its namespaces.
//!
//! Nothing is reserved. A namespace may open connections until it has four times as many as are still free. So one that is alone
//! gets four fifths, and whatever the busy ones take, a quiet one finds some.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// For each namespace.
const CONNECTIONS_MAX: usize = 10_000;
const SHARE_OF_FREE: usize = 4;
/// A front's own connections to the cluster take up to one in this many files, and one more for each namespace.
const OWN_SHARE: usize = 16;

#[derive(Clone, Debug)]
pub(super) struct Files {
    free: Arc<AtomicUsize>,
}

/// It is free again when this is dropped.
#[derive(Debug)]
pub(super) struct File(Files);

impl Files {
    pub(super) fn new(files_max: usize, ports: usize, has_tenants: bool) -> Files {
        let kept = files_max / OWN_SHARE + 2 * ports + if has_tenants { Files::newcomers_max(files_max) } else { 0 };
        Files { free: Arc::new(AtomicUsize::new(files_max.saturating_sub(kept))) }
    }

    /// Connections to the port for tenants that don't belong to a namespace yet, or never will.
    pub(super) fn newcomers_max(files_max: usize) -> usize {
        (files_max / 8).clamp(1, 512)
    }

    /// A file for a namespace that has `open` connections.
    pub(super) fn take(&self, open: usize) -> Option<File> {
        let is_within_share = |free: usize| open < CONNECTIONS_MAX.min(free.saturating_mul(SHARE_OF_FREE));
        let taken = self.free.fetch_update(Relaxed, Relaxed, |free| is_within_share(free).then(|| free - 1));
        taken.ok().map(|_| File(self.clone()))
    }
}

impl Drop for File {
    fn drop(&mut self) {
        self.0.free.fetch_add(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against shares for idle namespaces, and against a flood that leaves its neighbours nothing.
    #[test]
    fn each_namespace_gets_most_of_what_is_left() {
        let files = Files::new(1100, 16, false);
        let flood = || (0..).map_while(|open| files.take(open)).collect::<Vec<_>>();
        let floods = [flood(), flood(), flood()];
        assert_eq!(floods.each_ref().map(Vec::len), [800, 160, 32]);
        drop(floods);
        assert_eq!(flood().len(), 800);
    }
}
