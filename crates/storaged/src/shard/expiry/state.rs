//! The timers of a shard's keys, and the pace of their deletions.

use crate::shard::expiry_pace::ExpiryPace;
use crate::shard::expiry_timers::ExpiryTimers;

pub(in crate::shard) struct Expiry {
    pub(in crate::shard) timers: ExpiryTimers,
    pub(in crate::shard) pace: ExpiryPace,
}

impl Expiry {
    pub(in crate::shard) fn new(timers: ExpiryTimers) -> Expiry {
        Expiry { timers, pace: ExpiryPace::default() }
    }
}
