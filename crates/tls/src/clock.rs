//! Certificates are valid for some time, by the wall clock.

use std::fmt;
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Clocks of different machines may differ by this much.
pub const CLOCKS_DIFFER_MAX: Duration = Duration::from_secs(3600);

/// Seconds since 1970.
pub fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

type Source = Box<dyn Fn() -> RangeInclusive<u64> + Send + Sync>;

/// The time by which a process judges certificates: that of its machine, until a better source is set. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Clock(Arc<OnceLock<Source>>);

impl Clock {
    pub(crate) fn set(&self, source: Source) {
        self.0.get_or_init(|| source);
    }

    /// What the time may be, in seconds since 1970.
    pub(crate) fn now_s(&self) -> RangeInclusive<u64> {
        let own_s = now_s();
        self.0.get().map_or(own_s..=own_s, |source| source())
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.now_s().fmt(f)
    }
}
