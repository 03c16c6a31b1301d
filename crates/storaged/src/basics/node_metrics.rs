//! What a node counts, for `/metrics`.

use crate::basics::config::Config;
use daemon::admin::{show_counter, show_gauge, show_histogram};
use dispatcher::memory;
use metrics::{Counter, Gauge, Histogram, counter, describe_counter, describe_gauge, gauge, histogram};
use replcore::{MemoryBudget, MemoryUse};
use types::ErrorCode;

/// Registers the node's metrics with their help texts.
pub(crate) fn show_all(config: &Config) {
    show_memory(config.memory(), MemoryUse::default(), 0, 0);
    (0..config.shards).for_each(|index| drop(ShardMetrics::new(index)));
    show_counter("storaged_requests_total", "Clients' requests given to replicas on this node");
    describe_counter!("storaged_request_errors_total", "Requests that were not carried out, by the reason");
    show_counter("storaged_forwarded_total", "Requests forwarded to another node");
    show_counter("storaged_early_answers_total", "Forwarded requests that this node has confirmed itself");
    show_counter(
        "storaged_repeated_requests_total",
        "HTTP requests that got the answer to an earlier one with their key",
    );
    show_counter("storaged_messages_sent_total", "Replication messages sent to peers");
    show_counter("storaged_messages_received_total", "Replication messages received from peers");
    show_counter("storaged_peer_batches_total", "Batches of messages received from peers");
    show_counter("storaged_log_records_total", "Records written to the write-ahead log");
    show_counter("storaged_log_syncs_total", "Syncs of the write-ahead log; one serves all that wait");
    show_counter("storaged_log_bytes_total", "Bytes written to the write-ahead log");
    show_gauge("storaged_log_retained_bytes", "Bytes of the write-ahead log that are still needed");
    show_gauge("storaged_disk_free_bytes", "Free space of the fullest volume that the node writes to");
    show_gauge("storaged_disk_reserve_bytes", "With less free space than this, the node takes no new values");
    show_gauge("storaged_verified_timestamp_seconds", "When the last verification of the data ended; 0: never");
    show_counter("storaged_verified_bytes_total", "Bytes read from the disk to verify them");
    show_gauge("storaged_damage_found_timestamp_seconds", "When a verification last found damage; 0: never");
    show_gauge("storaged_damaged", "1 while damage that a verification has found is not repaired");
    show_gauge("storaged_memory_budget_bytes", "The node's memory budget, --memory");
    describe_gauge!(
        "storaged_memory_bytes",
        "Memory in use, by part: requests remembered for retries, the log, history for watchers, traffic of clients and \
         peers, the engine's index; for the cache, its limit"
    );
    show_counter("storaged_applied_changes_total", "Changes given to the engine, rewrites of a key merged");
    describe_gauge!("storaged_unapplied_bytes", "Bytes that the engine does not have yet, by shard");
    show_counter("storaged_paced_writes_total", "Writes that waited because the engine is slower than the clients");
    show_counter("storaged_scanned_records_total", "Records read from the engine for clients' scans");
    show_counter("storaged_snapshot_read_bytes_total", "Bytes read from the engine to fill other nodes");
    show_counter(
        "storaged_transaction_messages_dropped_total",
        "Transaction messages between shards dropped because a queue was full; they are repeated",
    );
    describe_gauge!("storaged_transactions_in_doubt", "Transactions undecided for more than a second, by shard");
    describe_gauge!("storaged_pending_requests", "Requests that wait for their answer, by shard");
    describe_gauge!("storaged_expiring_keys", "Keys with a lifetime that this node serves, by shard");
    show_gauge("storaged_serving_partitions", "Partitions that this node serves as primary");
    show_gauge(
        "storaged_lagging_replicas",
        "Replicas on other nodes that lack changes, of the partitions that this node serves",
    );
    show_gauge("storaged_replication_lag_seconds", "For how long the first of them has lacked changes");
    show_gauge("storaged_watches", "Open watches of the partitions that this node leads");
    show_gauge("storaged_epoch", "The epoch of the node's view");
    show_gauge("storaged_viewleader_connected", "1 while the node has a session with a viewleader");
    describe_gauge!(
        "storaged_peer_round_trip_seconds",
        "The round trip to each node that shares a partition with this one"
    );
    show_gauge("storaged_detours", "Servers that this node reaches only through another server");
    show_histogram("storaged_log_records_per_burst", "Log records that a shard writes together");
    show_counter("storaged_impossible_messages_total", "Messages dropped because no correct node sends them");
    show_counter("storaged_prefetches_total", "Requests whose records another thread read first");
    show_counter(
        "storaged_unanswered_checks_total",
        "Questions about locks and leases that no leader answered in time",
    );
    show_counter("storaged_unconfirmed_tokens_total", "Writes refused because their fencing token was not confirmed");
}

/// Shows what each part of the memory budget uses.
pub(crate) fn show_memory(budget: MemoryBudget, replicas: MemoryUse, index: usize, lease_timers: usize) {
    gauge!("storaged_memory_budget_bytes").set(budget.bytes as f64);
    for (part, bytes) in [
        ("requests", replicas.requests),
        ("log", replicas.log),
        ("history", replicas.history),
        ("snapshots", replicas.snapshots),
        ("names", replicas.names),
        ("traffic", memory::used()),
        ("cache", budget.cache()),
        ("index", index),
        ("lease_timers", lease_timers),
        ("watches", memory::WATCHES.used()),
    ] {
        gauge!("storaged_memory_bytes", "part" => part).set(bytes as f64);
    }
}

/// Shows whether the node has a session with a viewleader.
pub(crate) fn show_session(is_open: bool) {
    gauge!("storaged_viewleader_connected").set(f64::from(u8::from(is_open)));
}

/// How many log records and messages a shard sent out in one burst.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct BurstCounts {
    pub(crate) log_records: usize,
    pub(crate) peer_messages: usize,
}

/// One shard's metrics, looked up once.
pub(crate) struct ShardMetrics {
    requests: Counter,
    /// In the order of [`ErrorCode::ALL`].
    errors: [Counter; ErrorCode::ALL.len()],
    messages_received: Counter,
    messages_sent: Counter,
    log_records: Counter,
    applied_changes: Counter,
    unapplied_bytes: Gauge,
    transactions_in_doubt: Gauge,
    pending_requests: Gauge,
    expiring_keys: Gauge,
    log_records_per_burst: Histogram,
}

impl ShardMetrics {
    pub(crate) fn new(index: usize) -> ShardMetrics {
        let shard = index.to_string();
        ShardMetrics {
            requests: counter!("storaged_requests_total"),
            errors: ErrorCode::ALL
                .map(|code| counter!("storaged_request_errors_total", "reason" => format!("{code:?}"))),
            messages_received: counter!("storaged_messages_received_total"),
            messages_sent: counter!("storaged_messages_sent_total"),
            log_records: counter!("storaged_log_records_total"),
            applied_changes: counter!("storaged_applied_changes_total"),
            unapplied_bytes: gauge!("storaged_unapplied_bytes", "shard" => shard.clone()),
            transactions_in_doubt: gauge!("storaged_transactions_in_doubt", "shard" => shard.clone()),
            pending_requests: gauge!("storaged_pending_requests", "shard" => shard.clone()),
            expiring_keys: gauge!("storaged_expiring_keys", "shard" => shard),
            log_records_per_burst: histogram!("storaged_log_records_per_burst"),
        }
    }

    pub(crate) fn requests(&self, count: usize) {
        self.requests.increment(count as u64);
    }

    pub(crate) fn error(&self, code: ErrorCode) {
        if let Some(index) = ErrorCode::ALL.iter().position(|other| *other == code) {
            self.errors[index].increment(1);
        }
    }

    pub(crate) fn messages_received(&self, count: usize) {
        self.messages_received.increment(count as u64);
    }

    pub(crate) fn in_doubt(&self, transactions: usize) {
        self.transactions_in_doubt.set(transactions as f64);
    }

    /// Counts changes that the shard has handed to the engine.
    pub(crate) fn handed_over(&self, changes: usize) {
        self.applied_changes.increment(changes as u64);
    }

    /// Updates the metrics at the end of a burst.
    pub(crate) fn burst(&self, sent: BurstCounts, unapplied_bytes: usize, pending: usize, expiring: usize) {
        self.messages_sent.increment(sent.peer_messages as u64);
        if sent.log_records > 0 {
            self.log_records.increment(sent.log_records as u64);
            self.log_records_per_burst.record(sent.log_records as f64);
        }
        self.unapplied_bytes.set(unapplied_bytes as f64);
        self.pending_requests.set(pending as f64);
        self.expiring_keys.set(expiring as f64);
    }
}
