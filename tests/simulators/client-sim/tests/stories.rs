//! One seed of each story. `tests/run/long.sh clients` and the soak try many more.

use client_sim::{Story, run};

/// `counted` is what must have happened for the run to show anything.
fn holds(story: Story, seed: u64, counted: &str) {
    let report = run(story, seed);
    assert!(report.violations.is_empty(), "{}", report.trace);
    assert!(report.counts.contains_key(counted), "no {counted}:\n{}", report.trace);
}

#[test]
fn programs_go_on_when_servers_are_cut_from_them() {
    holds(Story::Cuts, 0, "fenced updates");
}

#[test]
#[ignore = "slow: seconds of CPU time"]
fn programs_go_on_through_failovers() {
    holds(Story::Failovers, 1, "transactions");
}

#[test]
#[ignore = "slow: seconds of CPU time"]
fn programs_are_told_the_truth_in_a_storm() {
    holds(Story::Storm, 2, "faults");
}

#[test]
fn long_messages_travel_once() {
    holds(Story::Lines, 12, "long transfers");
}

#[test]
fn more_than_a_thousand_locks_outlast_their_leader() {
    holds(Story::Crowd, 4, "locks in crowds");
}

#[test]
#[ignore = "slow: seconds of CPU time"]
fn ten_thousand_locks_outlast_their_leader() {
    holds(Story::Throng, 0, "locks in crowds");
}

/// The worst moment is just before a renewal, so this takes many seeds.
#[test]
#[ignore = "slow: seconds of CPU time"]
fn a_distant_holder_finds_a_relay_before_its_lease_ends() {
    (0..20).for_each(|seed| holds(Story::Detour, seed, "faults"));
}

#[test]
#[ignore = "slow: seconds of CPU time"]
fn watches_that_load_through_an_outage_catch_up_before_they_are_current() {
    // Only two seeds in five show a watch that calls itself current too early.
    (0..12).for_each(|seed| holds(Story::Outage, seed, "events"));
}

#[test]
fn a_client_returns_to_the_direct_ways_and_loses_no_answer() {
    holds(Story::Return, 9, "seeds");
}

#[test]
fn lists_show_one_instant_and_transactions_see_no_phantoms() {
    holds(Story::Lists, 5, "seats");
}

#[test]
fn watches_that_were_paused_or_resumed_catch_up_before_they_are_current() {
    holds(Story::Breaks, 0, "breaks of watchers");
}

#[test]
fn a_new_client_gets_past_silent_addresses_a_slow_name_server_and_a_long_way() {
    (0..4).for_each(|seed| holds(Story::Arrival, seed, "reads"));
}

#[test]
fn a_lock_is_kept_beside_a_download_that_fills_the_queue() {
    holds(Story::Queue, 0, "long transfers");
}

#[test]
fn a_client_dials_seldom_in_a_long_outage_and_is_soon_back() {
    holds(Story::Blackout, 0, "returns");
}
