//! TTLs: a key is there until its TTL is over, is not served afterwards, and never returns once it was seen gone.
//!
//! A wrong clock on a minority of the servers excuses nothing. While all clocks are wrong, the servers can't know better:
//! a key may end early if they jump forwards during its life, and late if they jump backwards.

use crate::Anomaly;
use crate::report::ExcerptOperation;
use bytes::Bytes;
use std::ops::Range;

/// A key that was written once, successfully. All times are microseconds of one correct clock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ExpiringKey {
    pub client: u64,
    pub key: Bytes,
    pub ttl_us: u64,
    /// From call to answer.
    pub written: Range<u64>,
    /// The reads that were called after that answer, and were answered.
    pub reads: Vec<Read>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Read {
    pub during: Range<u64>,
    pub found: bool,
}

/// A time in which the clocks of all servers may have been wrong.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AllClocksWrong {
    pub during: Range<u64>,
    pub ahead: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AnomalyKind {
    EndedEarly,
    ServedLate,
    Returned,
}

/// Returns at most one anomaly per key. Correct clocks may disagree by `tolerance_us`.
pub fn check(keys: &[ExpiringKey], wrong: &[AllClocksWrong], tolerance_us: u64) -> Vec<Anomaly<AnomalyKind>> {
    keys.iter().filter_map(|key| judge(key, wrong, tolerance_us)).collect()
}

fn judge(key: &ExpiringKey, wrong: &[AllClocksWrong], tolerance_us: u64) -> Option<Anomaly<AnomalyKind>> {
    let were = |ahead: bool, time: &Range<u64>| {
        wrong.iter().any(|all| all.ahead == ahead && all.during.start <= time.end && time.start <= all.during.end)
    };
    let (were_ahead, were_behind) = (|time: &Range<u64>| were(true, time), |time: &Range<u64>| were(false, time));
    let (earliest, latest) = (key.written.start + key.ttl_us, key.written.end + key.ttl_us);
    let first_gone = key.reads.iter().filter(|read| !read.found).min_by_key(|read| read.during.end);
    let name = key.key.escape_ascii();
    let anomaly = |kind, sentence, reads: &[&Read]| Some(Anomaly::new(kind, sentence, drawn(key, reads)));
    if let Some(gone) = first_gone {
        let is_excused = were_ahead(&(key.written.start..gone.during.end)) || were_behind(&key.written);
        if gone.during.end + tolerance_us < earliest && !is_excused {
            let early_ms = (earliest - gone.during.end) / 1000;
            return anomaly(AnomalyKind::EndedEarly, format!("{name} was gone {early_ms} ms before its end"), &[gone]);
        }
        if let Some(back) = key.reads.iter().find(|read| read.found && read.during.start > gone.during.end) {
            return anomaly(AnomalyKind::Returned, format!("{name} was gone, and then there again"), &[gone, back]);
        }
    }
    let is_late = |read: &&Read| read.found && read.during.start > latest + tolerance_us;
    let late = key.reads.iter().filter(is_late).find(|read| !were_ahead(&key.written) && !were_behind(&read.during))?;
    let late_ms = (late.during.start - latest) / 1000;
    anomaly(AnomalyKind::ServedLate, format!("{name} was served {late_ms} ms after its end"), &[late])
}

fn drawn(key: &ExpiringKey, reads: &[&Read]) -> Vec<ExcerptOperation> {
    let operation = |during: &Range<u64>, text| ExcerptOperation {
        client: key.client,
        began_us: during.start,
        ended_us: Some(during.end),
        text,
    };
    let name = key.key.escape_ascii();
    let read = |read: &&Read| {
        operation(&read.during, format!("get {name} → {}", if read.found { "found" } else { "not found" }))
    };
    let write = operation(&key.written, format!("put {name} with a TTL of {} ms → done", key.ttl_us / 1000));
    reads.iter().map(read).chain([write]).collect()
}

#[cfg(test)]
mod tests {
    use super::AnomalyKind::{EndedEarly, Returned, ServedLate};
    use super::*;

    const THERE: bool = true;
    const GONE: bool = false;
    const AHEAD: bool = true;
    const BEHIND: bool = false;

    /// The key ends between 1100 and 1200, give or take 10. Each read takes 5.
    fn kind(reads: &[(u64, bool)], wrong: &[(Range<u64>, bool)]) -> Option<AnomalyKind> {
        let reads = reads.iter().map(|(at, found)| Read { during: *at..at + 5, found: *found }).collect();
        let key = ExpiringKey { client: 1, key: "k".into(), ttl_us: 1000, written: 100..200, reads };
        let wrong: Vec<_> = wrong.iter().cloned().map(|(during, ahead)| AllClocksWrong { during, ahead }).collect();
        check(&[key], &wrong, 10).pop().map(|anomaly| anomaly.kind)
    }

    /// Guards against a checker that is too strict or too lenient about the moment of the end.
    #[test]
    fn a_key_ends_within_the_bounds_of_its_write() {
        assert_eq!(kind(&[(300, THERE), (1085, GONE)], &[]), None);
        assert_eq!(kind(&[(300, THERE), (1084, GONE), (1300, GONE)], &[]), Some(EndedEarly));
        assert_eq!(kind(&[(1210, THERE), (1300, GONE)], &[]), None);
        assert_eq!(kind(&[(1211, THERE), (1300, GONE)], &[]), Some(ServedLate));
    }

    /// Guards against a key that is only hidden, and comes back after a failover or when the clocks are corrected.
    #[test]
    fn nothing_excuses_a_key_that_returns() {
        assert_eq!(kind(&[(1120, GONE), (1150, THERE)], &[]), Some(Returned));
        assert_eq!(kind(&[(400, GONE), (600, THERE)], &[(300..500, AHEAD)]), Some(Returned));
        assert_eq!(kind(&[(1120, GONE), (1123, THERE)], &[]), None, "these reads overlap");
    }

    /// Guards against wrong clocks that excuse more than they explain.
    #[test]
    fn wrong_clocks_excuse_only_what_follows_from_them() {
        let (early, late) = ([(600, GONE)], [(2000, THERE)]);
        assert_eq!(kind(&early, &[(300..400, AHEAD)]), None);
        assert_eq!(kind(&early, &[(0..150, BEHIND)]), None, "the correction was a jump forwards");
        for wrong in [(0..50, AHEAD), (700..800, AHEAD), (300..400, BEHIND)] {
            assert_eq!(kind(&early, &[wrong]), Some(EndedEarly));
        }
        assert_eq!(kind(&late, &[(1000..2500, BEHIND)]), None);
        assert_eq!(kind(&late, &[(0..150, AHEAD)]), None, "the correction was a jump backwards");
        for wrong in [(1000..1500, BEHIND), (300..2500, AHEAD)] {
            assert_eq!(kind(&late, &[wrong]), Some(ServedLate));
        }
    }
}
