//! Until when a request may be repeated.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// This share of the timeout is added to learn the outcome of a commit that was decided in its last moment.
const SETTLING_SHARE: u32 = 8;

/// Where the client's timeout counts from.
#[derive(Clone, Debug, Default)]
pub(crate) enum TimeLimit {
    /// From the beginning of each request.
    #[default]
    EachRequest,
    /// From this time, for all requests of one call.
    Since(Instant),
    /// As `EachRequest`, but the requests end at this time at the latest. One that may have taken effect gets a little longer.
    Until(Instant),
    /// From the last answer to any request of a scan, if that is later. Its pages wait for each other on a thin line.
    WhileProgressing(Arc<Mutex<Instant>>),
}

impl TimeLimit {
    pub(crate) fn while_progressing() -> TimeLimit {
        TimeLimit::WhileProgressing(Arc::new(Instant::now().into()))
    }

    /// The present deadline of a request that began at `began`.
    pub(crate) fn deadline(&self, began: Instant, timeout: Duration) -> Instant {
        let counts_from = match self {
            TimeLimit::EachRequest => began,
            TimeLimit::Until(end) => return (began + timeout).min(*end + timeout / SETTLING_SHARE),
            TimeLimit::Since(since) => *since,
            TimeLimit::WhileProgressing(last) => began.max(*last.lock().unwrap_or_else(PoisonError::into_inner)),
        };
        counts_from + timeout
    }

    /// When a request ends that has had no effect so far.
    pub(crate) fn deadline_if_settled(&self, began: Instant, timeout: Duration) -> Instant {
        match self {
            TimeLimit::Until(end) => (began + timeout).min(*end),
            _ => self.deadline(began, timeout),
        }
    }

    pub(crate) fn may_move(&self) -> bool {
        matches!(self, TimeLimit::WhileProgressing(_))
    }

    pub(crate) fn answered(&self) {
        if let TimeLimit::WhileProgressing(last) = self {
            *last.lock().unwrap_or_else(PoisonError::into_inner) = Instant::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a scan that fails because one page waits behind the others, and against other calls that never end.
    #[tokio::test(start_paused = true)]
    async fn only_the_pages_of_a_scan_prolong_each_other() {
        let (began, timeout) = (Instant::now(), Duration::from_secs(10));
        let limits = [TimeLimit::EachRequest, TimeLimit::Since(began), TimeLimit::while_progressing()];
        tokio::time::advance(Duration::from_secs(4)).await;
        let second_began = Instant::now();
        tokio::time::advance(Duration::from_secs(5)).await;
        limits.clone().iter().for_each(TimeLimit::answered);
        assert_eq!(limits.map(|limit| (limit.deadline(second_began, timeout) - began).as_secs()), [14, 10, 19]);
    }
}
