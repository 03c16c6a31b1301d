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

/// What a process knows about the time, in seconds since 1970.
#[derive(Clone, Debug)]
pub struct KnownTime {
    /// A new connection needs a certificate that is valid for all of this range.
    pub possible_s: RangeInclusive<u64>,
    /// The time of the own machine, if too few servers can be asked. Their certificates may then be valid by it instead, because
    /// the time is learned over connections with them.
    pub cut_off_s: Option<u64>,
}

impl KnownTime {
    /// Whatever expired before this time has certainly expired.
    pub(crate) fn earliest_s(&self) -> u64 {
        self.cut_off_s.unwrap_or(u64::MAX).min(*self.possible_s.start())
    }
}

impl From<RangeInclusive<u64>> for KnownTime {
    fn from(possible_s: RangeInclusive<u64>) -> KnownTime {
        KnownTime { possible_s, cut_off_s: None }
    }
}

type Source = Box<dyn Fn() -> KnownTime + Send + Sync>;

/// The time by which a process judges certificates: that of its machine, until a better source is set. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Clock(Arc<OnceLock<Source>>);

impl Clock {
    pub(crate) fn set(&self, source: Source) {
        self.0.get_or_init(|| source);
    }

    pub(crate) fn now(&self) -> KnownTime {
        let own_s = now_s();
        self.0.get().map_or((own_s..=own_s).into(), |source| source())
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.now().fmt(f)
    }
}
