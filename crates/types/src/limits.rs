//! Limits that servers enforce and clients can rely on, and defaults that several programs share.

use std::time::Duration;

/// Longest key, in bytes. Keys have at least one byte.
pub const KEY_BYTES_MAX: usize = 1024;
/// Longest name of a record, in bytes. A hidden record's name may contain a key and some more bytes.
pub const RECORD_NAME_BYTES_MAX: usize = KEY_BYTES_MAX + 64;
/// Longest value, in bytes. A value may be empty.
pub const VALUE_BYTES_MAX: usize = 1 << 20;
/// Largest hash as it is stored, in bytes. It must fit into a transaction that renames it.
pub const HASH_BYTES_MAX: usize = 512 << 10;
/// Most fields in a hash. Every edit reads and writes all of them.
pub const HASH_FIELDS_MAX: usize = 10_000;
/// What a field counts toward [`TRANSACTION_BYTES_MAX`] besides its name and value. Empty fields take memory too.
pub const FIELD_OVERHEAD_BYTES: usize = 32;
/// Highest number of partitions in a cluster. The number is always a power of two.
pub const PARTITIONS_MAX: u32 = 65_536;
/// Number of partitions, unless chosen otherwise when the cluster is created.
pub const PARTITIONS_DEFAULT: u32 = 256;
/// Replicas per partition, unless chosen otherwise when the cluster is created.
pub const REPLICATION_DEFAULT: u8 = 3;
/// Highest number of replicas per partition.
pub const REPLICATION_MAX: u8 = 9;
/// How many storage nodes must register before partitions are assigned, unless chosen otherwise.
pub const EXPECTED_NODES_DEFAULT: u32 = 3;
/// P28 (request IDs): how long a partition remembers the answer to a request. A retry within this time gets the first
/// answer.
pub const REQUEST_MEMORY: Duration = Duration::from_secs(60);
/// Longest value that a condition can compare with (`--if-value`), in bytes.
pub const COMPARED_VALUE_BYTES_MAX: usize = VALUE_BYTES_MAX;
/// Most records on a page of a scan.
pub const PAGE_RECORDS_MAX: usize = 4096;
/// Size of a scan's page unless the request sets one. The maximum is [`VALUE_BYTES_MAX`].
pub const PAGE_BYTES_DEFAULT: usize = 256 << 10;
/// Most partitions in one request for a range.
pub const RANGE_PARTITIONS_MAX: usize = 256;
/// An answer about a range takes no more pages once it has this many bytes.
pub const RANGE_ANSWER_BYTES: usize = 2 << 20;
/// The tick of a primary. Clients limit pauses and claims in this unit.
pub const PRIMARY_TICK: Duration = Duration::from_millis(20);
/// P97 (pauses): the longest pause for a snapshot, in ticks.
pub const PAUSE_TICKS_MAX: u32 = 128;
/// P99 (claims): how long a claim lasts at most, in ticks.
pub const CLAIM_TICKS_MAX: u32 = 100;
/// Most snapshots that are open in one partition.
pub const RANGE_SNAPSHOTS_MAX: usize = 256;
/// Most keys in a list.
pub const LIST_KEYS_MAX: usize = TRANSACTION_KEYS_MAX;
/// Most bytes in the keys and values of a list.
pub const LIST_BYTES_MAX: usize = TRANSACTION_READ_BYTES_MAX;
/// Most lists that a transaction can depend on.
pub const TRANSACTION_RANGES_MAX: usize = 128;
/// Longest time to live of a value.
pub const TTL_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3600);
/// Largest message between processes, in bytes. Senders split their batches well before this size.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Shortest TTL of a lease. Leases with a shorter TTL would expire during every leader election.
pub const LEASE_TTL_MIN: Duration = Duration::from_secs(1);
/// Longest TTL of a lease.
pub const LEASE_TTL_MAX: Duration = Duration::from_secs(24 * 3600);
/// Most leases in a cluster.
pub const LEASES_MAX: usize = 100_000;
/// Longest name of a lock or of one of its clients, in bytes.
pub const LOCK_NAME_BYTES_MAX: usize = 255;
/// Most locks that one fence can name.
pub const FENCE_LOCKS_MAX: usize = 10_000;
/// Longest value that the holder of a lock can publish, in bytes.
pub const LOCK_VALUE_BYTES_MAX: usize = 1024;
/// Most clients waiting for one lock.
pub const LOCK_QUEUE_MAX: usize = 1024;
/// Most calls of one client that wait for a lock or observe one. Fewer while many clients have that many.
pub const LOCK_WAITS_MAX: usize = 12_000;
/// Most clients that hold or wait for a lock, over all locks.
pub const LOCK_CLAIMS_MAX: usize = 100_000;
/// Most distinct keys in a transaction.
pub const TRANSACTION_KEYS_MAX: usize = 10_000;
/// Most conditions and operations in a transaction, counting both branches.
pub const TRANSACTION_STEPS_MAX: usize = 4 * TRANSACTION_KEYS_MAX;
/// Most bytes in a transaction's keys and values, including those in conditions.
pub const TRANSACTION_BYTES_MAX: usize = 8 << 20;
/// Most bytes that a transaction can lock and write in one partition, with both branches: they must fit into a message. Edits can
/// write more than the request contains.
pub const TRANSACTION_WRITE_BYTES_MAX: usize = 11 << 20;
/// Most keys in a *small* transaction, which is quick enough for the usual timeouts. Bulk work uses batches of this size.
pub const SMALL_TRANSACTION_KEYS_MAX: usize = 128;
/// As [`SMALL_TRANSACTION_KEYS_MAX`], for conditions and operations.
pub const SMALL_TRANSACTION_STEPS_MAX: usize = 1024;
/// As [`SMALL_TRANSACTION_KEYS_MAX`], for bytes.
pub const SMALL_TRANSACTION_BYTES_MAX: usize = 1 << 20;
/// Most bytes that a transaction or a multi-key read can return, because the answer is a single message.
pub const TRANSACTION_READ_BYTES_MAX: usize = 8 << 20;
/// Most bytes that a transaction with writes can return, besides a number for each step. P28 (request IDs): the answer is stored
/// with the request.
pub const TRANSACTION_RESULT_BYTES_MAX: usize = 64 << 10;
/// How often a storage node sends a heartbeat to the leading viewleader. `--node-timeout` must be at least five times as long.
pub const HEARTBEAT_EVERY: Duration = Duration::from_millis(100);

/// A number that no cluster has reached by this time, in milliseconds since 1970, with its versions, lease IDs or fencing tokens.
/// It grows by about a million each second, and stays below 2^53 for more than two centuries.
pub fn numbers_unused_at(time_ms: u64) -> u64 {
    time_ms.saturating_mul(1 << 20) / 1000
}

/// P25 (prepare and vote): by what to multiply the timeouts for a transaction of this size. From 1 to 8.
pub fn transaction_time_factor(steps: usize, bytes: usize) -> u32 {
    (1 + steps / SMALL_TRANSACTION_KEYS_MAX / 2 + bytes / SMALL_TRANSACTION_BYTES_MAX).min(8) as u32
}
