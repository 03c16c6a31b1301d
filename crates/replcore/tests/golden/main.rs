//! Runs the golden scripts. `tests/README.md` explains them.

mod scripted_cluster;

use scripted_cluster::ScriptedCluster;

macro_rules! scripts {
    ($($name:ident),* $(,)?) => {
        $(
            /// Guards against an unintended change of what the replicas do in this situation.
            #[test]
            fn $name() -> std::io::Result<()> {
                goldenscript::run(&mut ScriptedCluster::default(), concat!("tests/scripts/", stringify!($name)))
            }
        )*

        /// Guards against a script that is never run.
        #[test]
        fn every_script_is_listed() {
            let listed = [$(stringify!($name)),*];
            for script in std::fs::read_dir("tests/scripts").unwrap() {
                let name = script.unwrap().file_name();
                assert!(listed.iter().any(|listed| name == *listed), "add {name:?} to the list in this file");
            }
        }
    };
}

scripts![
    all_or_nothing,
    committed_changes,
    damaged_replica,
    early_answers,
    early_answers_and_takeovers,
    early_votes,
    edits,
    exact_fences,
    exact_fences_and_earlier_writes,
    exact_fences_in_transactions,
    fenced_reads,
    fencing_ended_grants,
    fencing_tokens,
    forgetting_requests,
    idempotency_keys,
    key_expiry,
    learner_has_no_vote,
    lease_keys,
    list_checks,
    list_pages,
    log_mismatch,
    overload_limits,
    reads,
    refill_turns,
    restart,
    retries,
    reused_ids,
    rule_02_durable_before_answered,
    rule_04_member_by_view_only,
    rule_04_slow_delete,
    rule_07_log_matching,
    rule_09_majority,
    rule_14_sealing_a_majority,
    rule_16_first_entry_of_a_term,
    rule_23_outdated_snapshot,
    scans,
    scenario_01_prior_members,
    scenario_02_deposed_primary,
    scenario_03_removed_replicas,
    scenario_04_snapshot_overtaken_by_log,
    scenario_05_commit_index,
    scenario_06_restart_within_a_term,
    scenario_07_compare_and_set_in_flight,
    scenario_08_answers_wait_for_commit,
    scenario_08_late_messages,
    scenario_08_lock_lifetime,
    scenario_08_moving_primaries,
    scenario_09_reads_share_no_old_round,
    scenario_10_late_retries,
    scenario_11_older_view_after_vote,
    scenario_12_damaged_voter,
    scenario_13_deposed_primary_fetches,
    scenario_14_late_appended_confirms_no_read,
    scenario_16_returning_learner,
    settled_retries,
    slow_lines,
    snapshot_duplicates,
    snapshot_follows_writes,
    snapshot_for_a_majority,
    snapshot_late_answers,
    snapshot_lost_chunks,
    snapshot_outrun,
    snapshot_to_learner,
    takeover,
    takeover_adopts_latest_term,
    takeover_over_broken_streams,
    transaction_failover,
    transaction_fails_at_home,
    transaction_fencing,
    transaction_ranges,
    transaction_same_primary,
    transaction_slow_vote,
    transaction_waiting,
    transactions,
    trimming_idle_logs,
    truncated_requests,
    vouched_reads,
    writes,
];
