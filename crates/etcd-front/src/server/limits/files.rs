//! Shares a front's connections among its namespaces. Each takes an open file, and memory.
//!
//! A namespace may have up to four times as many connections as are still free, so one that is alone gets four fifths.
//! The last eighth is reserved for namespaces that have hardly any, so a quiet namespace can connect however many
//! others are busy.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// For each namespace.
const CONNECTIONS_MAX: usize = 10_000;
const SHARE_OF_FREE: usize = 4;
/// What an encrypted connection takes. All of them may take a quarter of `--memory`.
const CONNECTION_BYTES: u64 = 48 << 10;
const RESERVED_SHARE: usize = 8;
/// A namespace with fewer connections may use the reserve.
const FEW_CONNECTIONS: usize = 2;
/// A front's own connections to the cluster take up to one in this many files, and one more for each namespace.
const OWN_SHARE: usize = 16;

#[derive(Clone, Debug)]
pub struct Files {
    free: Arc<AtomicUsize>,
    reserved: usize,
}

/// One connection's file. It is free again when this is dropped.
#[derive(Debug)]
pub(crate) struct File(Files);

impl Files {
    pub fn new(files_max: usize, memory_bytes: Option<u64>, ports: usize, has_tenants: bool) -> Files {
        let for_newcomers = if has_tenants { Files::newcomers_max(files_max) } else { 0 };
        let kept = files_max / OWN_SHARE + 2 * ports + for_newcomers;
        let fitting = memory_bytes.map_or(usize::MAX, |bytes| (bytes / 4 / CONNECTION_BYTES) as usize);
        let count = files_max.saturating_sub(kept).min(fitting);
        Files { free: Arc::new(AtomicUsize::new(count)), reserved: count / RESERVED_SHARE }
    }

    /// Connections to the port for tenants that don't belong to a namespace yet, or never will.
    pub fn newcomers_max(files_max: usize) -> usize {
        (files_max / 8).clamp(1, 512)
    }

    /// A file for a namespace that has `open` connections.
    pub(crate) fn take(&self, open: usize) -> Option<File> {
        let is_within_share = |free: usize| {
            open < CONNECTIONS_MAX.min(free.saturating_mul(SHARE_OF_FREE))
                && (free > self.reserved || open < FEW_CONNECTIONS)
        };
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
        let files = Files::new(1100, None, 16, false);
        let flood = || (0..).map_while(|open| files.take(open)).collect::<Vec<_>>();
        let floods = [(); 6].map(|()| flood());
        assert_eq!(floods.each_ref().map(Vec::len), [800, 75, 2, 2, 2, 2]);
        drop(floods);
        assert_eq!(flood().len(), 800);
        let in_memory = Files::new(1 << 20, Some(96 << 20), 0, true);
        assert_eq!((0..).map_while(|open| in_memory.take(open)).collect::<Vec<_>>().len(), 410);
    }
}
