//! When a lease ends while leaders change.

use proptest::prelude::*;
use std::collections::BTreeSet;
use types::{LeaseId, RequestId};
use viewcore::coordination::lease_clock::MARGIN_MS;
use viewcore::coordination::{Coordination, LeaseClock, LedTime, Request, TimeReport};

const TTL_MS: u64 = 10_000;
const TICK_MS: u64 = 50;
const LEASE: LeaseId = LeaseId(1);

fn apply(group: &mut Coordination, request: impl Into<Request>) {
    group.apply(&request.into(), &mut BTreeSet::new()).unwrap();
}

fn with_lease() -> Coordination {
    let mut group = Coordination::default();
    apply(&mut group, Request::Grant { request: RequestId { client: 1, counter: 1 }, ttl_ms: TTL_MS });
    group
}

fn remaining_for_new_leader_ms(group: &Coordination) -> Option<u64> {
    LeaseClock::begin(0, group.leases()).remaining_ms(0, LEASE)
}

/// Lets leaders follow each other, each for its number of ticks, and renews the lease at one tick. A report is committed one
/// tick late, so a leader's last one may be lost. Returns how long the lease lasted since, and the changes of the leader.
fn lifetime(leaderships: &[u64], renewed_at_tick: u64) -> (u64, u64) {
    let mut group = with_lease();
    let (mut ticks, mut changes) = (0, 0);
    for (leader, length) in (0..).zip(leaderships.iter().cycle().take(10_000)) {
        // The clocks of the leaders have nothing in common.
        let began_ms = leader * 7_777_777 % 1_000_003;
        let mut clock = LeaseClock::begin(began_ms, group.leases());
        let mut in_flight: Option<TimeReport> = None;
        for now_ms in (0..*length).map(|tick| began_ms + tick * TICK_MS) {
            if ticks == renewed_at_tick {
                apply(&mut group, Request::KeepAlive(vec![LEASE]));
                changes = 0;
            }
            in_flight.into_iter().for_each(|report| apply(&mut group, report));
            clock.observe(now_ms, group.leases());
            if !clock.expired(now_ms, group.leases(), 1).is_empty() {
                return ((ticks - renewed_at_tick) * TICK_MS, changes);
            }
            in_flight = clock.report(now_ms, group.leases());
            ticks += 1;
        }
        changes += 1;
    }
    panic!("the lease never ends");
}

proptest! {
    /// Guards against a lease that ends before its TTL has passed under leaders, or that each new leader prolongs by more than
    /// the margin.
    #[test]
    fn a_lease_ends_after_its_ttl_and_the_margins(
        leaderships in proptest::collection::vec(3u64..150, 1..8),
        renewed_at_tick in 0u64..150,
    ) {
        let (lasted_ms, changes) = lifetime(&leaderships, renewed_at_tick);
        prop_assert!((TTL_MS..=TTL_MS + changes * MARGIN_MS).contains(&lasted_ms), "{lasted_ms} ms, {changes} changes");
    }
}

/// Guards against a lease that lives forever because no leader lasts until its first report.
#[test]
fn a_lease_ends_under_leaders_that_change_faster_than_the_margin() {
    for ticks in 3..MARGIN_MS / TICK_MS {
        let (lasted_ms, _) = lifetime(&[ticks], 0);
        assert!((TTL_MS..=3 * TTL_MS).contains(&lasted_ms), "{lasted_ms} ms under leaders of {ticks} ticks");
    }
}

/// Guards against counting time for a renewal that came after the leader had measured it.
#[test]
fn a_delayed_report_does_not_age_a_newer_renewal() {
    let mut group = with_lease();
    apply(&mut group, Request::KeepAlive(vec![LEASE]));
    apply(&mut group, TimeReport { elapsed_ms: 300, last_renewal: 1 });
    apply(&mut group, TimeReport { elapsed_ms: 900, last_renewal: 2 });
    assert_eq!(remaining_for_new_leader_ms(&group), Some(TTL_MS));
    apply(&mut group, TimeReport { elapsed_ms: 400, last_renewal: 2 });
    assert_eq!(remaining_for_new_leader_ms(&group), Some(TTL_MS - 400));
}

/// Guards against ending a lease early whose last renewal was lost with the other members.
#[test]
fn outdated_ages_do_not_count() {
    let mut aged = with_lease();
    for _ in 0..2 {
        apply(&mut aged, TimeReport { elapsed_ms: 900, last_renewal: 1 });
    }
    assert_eq!(remaining_for_new_leader_ms(&aged), Some(TTL_MS - 900));
    apply(&mut aged, Request::SkipNumbers(10));
    assert_eq!(remaining_for_new_leader_ms(&aged), Some(TTL_MS));
}

/// Guards against a leader that wakes up and ends leases which no client could renew meanwhile.
#[test]
fn the_time_of_a_suspended_leader_hardly_counts() {
    let mut time = LedTime::default();
    assert_eq!([50, 100, 60_000, 60_050].map(|elapsed_ms| time.advance(elapsed_ms)), [50, 100, 1100, 1150]);
}
