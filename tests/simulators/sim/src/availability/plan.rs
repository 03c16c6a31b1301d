//! What a seed decides in advance. Times are those of production. All sizes and rates are 256 times smaller.

use crate::event_queue::{MS, Micros, SECOND};
use crate::plan::{FaultWeights, LinkQuality, Plan, Scenario};
use crate::random::Random;
use replcore::Settings;
use types::limits::HEARTBEAT_EVERY;

/// What stands for one MiB.
pub(super) const MIB: usize = 4_096;
const PAGE_BYTES: usize = MIB / 4;
/// The size of the values in a large partition.
const LONG_VALUE_BYTES: usize = MIB / 4;
const SHORT_VALUE_BYTES: usize = 8;

#[derive(Clone, Debug)]
pub(super) struct Load {
    /// By partition. The first one is the largest, unless the disks are limited.
    pub(super) partitions: Vec<PartitionLoad>,
    /// Pairs of partitions, each with a client that writes both in one transaction.
    pub(super) transactions: Vec<[u32; 2]>,
    /// Bytes per second between two nodes.
    pub(super) bandwidth: u64,
    /// The same for a snapshot, which also has to be read from a disk.
    pub(super) copy_speed: u64,
    /// The cluster's `rebalance-rate`.
    pub(super) rate: u64,
    /// The members of the group. Only their number matters, and whether one of them is down.
    pub(super) viewleaders: usize,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct PartitionLoad {
    pub(super) keys: usize,
    pub(super) value_bytes: usize,
    /// Between two writes.
    pub(super) pause: Micros,
    /// Out of a thousand writes, once all keys exist.
    pub(super) delete_permille: u64,
}

impl PartitionLoad {
    /// With keys and remembered requests.
    pub(super) fn bytes(self) -> u64 {
        (self.keys * (self.value_bytes + 16) + MIB) as u64
    }

    pub(super) fn bytes_per_second(self) -> u64 {
        self.value_bytes as u64 * SECOND / self.pause
    }
}

pub(super) fn draw(random: &mut Random) -> (Plan, Load) {
    let founders = [3, 3, 3, 3, 4, 4, 5, 5, 6, 9, 12, 28][random.index(12)];
    let replication = match random.below(10) {
        0 => 2,
        1..=3 if founders >= 5 => 5,
        _ => 3,
    };
    let partitions: u32 = if founders > 6 { 1 << random.between(4, 6) } else { 1 << random.between(1, 3) };
    let bandwidth = [50, 100, 200][random.index(3)] * MIB as u64;
    let apply_max = [MS, 10 * MS][random.index(2)];
    let large = random.between(1, 2) as u32;
    let partition = |number: u32| match number < large {
        // Up to 160 MiB, with up to 8 MiB of writes in each second.
        true => PartitionLoad {
            keys: random.between(40, 640) as usize / (1 + 3 * number as usize),
            value_bytes: LONG_VALUE_BYTES,
            pause: [30, 60, 100, 400][random.index(4)] * MS,
            delete_permille: 100,
        },
        false => PartitionLoad {
            keys: 2,
            value_bytes: SHORT_VALUE_BYTES,
            pause: [300, 1_000, 20_000][random.index(3)] * MS,
            delete_permille: 100,
        },
    };
    let loads = (0..partitions).map(partition).collect();
    let pair = |_| {
        let first = random.below(partitions.into()) as u32;
        [first, (first + 1 + random.below(u64::from(partitions) - 1) as u32) % partitions]
    };
    let load = Load {
        partitions: loads,
        transactions: (0..2).map(pair).collect(),
        bandwidth,
        copy_speed: bandwidth.min(PAGE_BYTES as u64 * SECOND / apply_max),
        rate: [0, 4, 8, 8, 32][random.index(5)] * MIB as u64,
        viewleaders: [1, 3, 3, 5][random.index(4)],
    };
    let settings = Settings {
        message_bytes_max: MIB,
        window_bytes_max: 8 * MIB,
        chunk_bytes_max: PAGE_BYTES,
        takes_turns: true,
        // As with a `--memory` of 128 or 512 MiB.
        log_bytes_max: [4, 16][random.index(2)] * MIB,
        history_bytes_max: 0,
        ..Settings::default()
    };
    let plan = Plan {
        scenario: Scenario::Availability,
        nodes: founders + 2,
        founders,
        zones: [1, 3, 3][random.index(3)],
        preferred: usize::from(random.chance(100)),
        partitions,
        replication,
        clients: 0,
        readers: [0; 3],
        keys: 0,
        hot: Vec::new(),
        busy: random.between(20, 80) * SECOND,
        link: LinkQuality { delay_min: 40, delay_max: random.between(100, 600), ..LinkQuality::default() },
        bandwidth: Some(bandwidth),
        sync: [(50, 300), (200, 3 * MS)][random.index(2)],
        apply_max,
        checkpoint_every: random.between(500, 2_000) * MS,
        tick_every: 20 * MS,
        settings,
        request_memory_ms: 3_000,
        clock_skew_ms: 0,
        heartbeat_every: HEARTBEAT_EVERY.as_micros() as Micros,
        view_write_max: 3 * MS,
        node_timeout_ms: 1_500,
        replace_after_ms: [10_000, 30_000, 600_000][random.index(3)],
        fault_every: [3, 8, 20][random.index(3)] * SECOND,
        faults: FaultWeights::default(),
        ..Plan::draw(random, Some(Scenario::Calm))
    };
    (plan, load)
}
