//! What a seed decides in advance: sizes, speeds, and how often each fault occurs.
//!
//! Most seeds use only a few kinds of faults. If everything fails all the time, too little progress is made to get into
//! interesting trouble.

use crate::event_queue::{MS, Micros};
use crate::random::Random;
use bytes::Bytes;
use replcore::Settings;
use std::fmt;
use types::{PartitionCount, PartitionId};

/// A family of simulated clusters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scenario {
    /// No faults.
    Calm,
    /// Lost, duplicated and reordered messages; links cut in one or both directions.
    Network,
    /// Crashes of one node or of all nodes, slow disks.
    Crashes,
    /// Nodes that stop for a while and then continue with outdated knowledge.
    Pauses,
    /// The viewleader group loses its leader.
    Viewleader,
    /// Damaged replicas.
    Damage,
    /// All of the above.
    Storm,
    /// The faults of any of the above, and clients that list ranges and depend on them in transactions. Every eighth seed has it.
    Ranges,
    /// Another kind of run: many nodes, data that takes time to copy, and judges of waiting times and of `status`. A seed never
    /// chooses it by itself.
    Availability,
}

impl Scenario {
    pub const ALL: [Scenario; 9] = [
        Scenario::Calm,
        Scenario::Network,
        Scenario::Crashes,
        Scenario::Pauses,
        Scenario::Viewleader,
        Scenario::Damage,
        Scenario::Storm,
        Scenario::Ranges,
        Scenario::Availability,
    ];

    /// The name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Scenario::Calm => "calm",
            Scenario::Network => "network",
            Scenario::Crashes => "crashes",
            Scenario::Pauses => "pauses",
            Scenario::Viewleader => "viewleader",
            Scenario::Damage => "damage",
            Scenario::Storm => "storm",
            Scenario::Ranges => "ranges",
            Scenario::Availability => "availability",
        }
    }

    pub fn named(name: &str) -> Option<Scenario> {
        Scenario::ALL.into_iter().find(|scenario| scenario.name() == name)
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// How often each kind of fault is chosen, relative to the others. 0 means never.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct FaultWeights {
    /// One process dies.
    pub(crate) crash: u64,
    /// All processes die at once.
    pub(crate) power_loss: u64,
    /// A node stops for a while.
    pub(crate) pause: u64,
    /// One direction between two nodes is cut.
    pub(crate) one_way: u64,
    /// A node is cut off from all others, in one or both directions, and sometimes from the viewleaders as well.
    pub(crate) isolate: u64,
    /// The nodes are split into two groups.
    pub(crate) split: u64,
    /// Messages to and from a node take long.
    pub(crate) lag: u64,
    /// An operator adds, drains, reactivates or reweights a node, changes the number of replicas, or pauses moves.
    pub(crate) members: u64,
    /// A node loses its disk for good.
    pub(crate) wipe: u64,
    /// A node's disk is slow.
    pub(crate) slow_disk: u64,
    /// The viewleader group has no leader.
    pub(crate) no_leader: u64,
    /// A replica is damaged.
    pub(crate) damage: u64,
    /// The wall clock of the first machine jumps.
    pub(crate) wrong_clock: u64,
}

/// How a link behaves while it is not cut.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct LinkQuality {
    pub(crate) delay_min: Micros,
    pub(crate) delay_max: Micros,
    /// Messages lost, out of a thousand.
    pub(crate) loss_permille: u64,
    /// Messages delivered twice, out of a thousand.
    pub(crate) duplicate_permille: u64,
    /// Messages delayed by up to `straggle_max`, out of a thousand.
    pub(crate) straggle_permille: u64,
    pub(crate) straggle_max: Micros,
}

/// Everything that a seed decides in advance.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) scenario: Scenario,
    /// P99 (claims): transactions have ranks.
    pub(crate) has_claims: bool,
    /// P103 (early answers): nodes are distant, and clients often send their requests through a follower.
    pub(crate) has_distances: bool,
    /// Machines that may run a storage node.
    pub(crate) nodes: usize,
    /// Nodes that exist from the start. The others join later or never.
    pub(crate) founders: usize,
    /// Failure domains.
    pub(crate) zones: usize,
    /// This machine is in a zone like all others, but its node is started without one.
    pub(crate) without_zone: Option<usize>,
    /// The first so many machines are preferred as primaries.
    pub(crate) preferred: usize,
    /// A power of two.
    pub(crate) partitions: u32,
    /// Replicas of each partition.
    pub(crate) replication: u8,
    /// Clients, each with one request at a time.
    pub(crate) clients: usize,
    /// Unanswered attempts after which the client asks the same node again, out of a thousand.
    pub(crate) same_node_permille: u64,
    /// How many clients scan, watch, and write keys that expire.
    pub(crate) readers: [usize; 3],
    /// How many clients list ranges and write into them.
    pub(crate) listers: usize,
    /// Keys for single reads and writes.
    pub(crate) keys: usize,
    /// Keys for transactions.
    pub(crate) hot: Vec<Bytes>,
    /// Operations on the keys for transactions, out of a thousand.
    pub(crate) hot_permille: u64,
    /// Longest pause of a client between two requests.
    pub(crate) think_max: Micros,
    /// How long clients work and faults occur.
    pub(crate) busy: Micros,
    /// How long the cluster may then take to settle.
    pub(crate) heal_max: Micros,
    /// Links between nodes.
    pub(crate) link: LinkQuality,
    /// Bytes per second of each such link. Messages then arrive in order, as on a stream. `None`: sizes take no time.
    pub(crate) bandwidth: Option<u64>,
    /// Shortest and longest time of an fsync.
    pub(crate) sync: (Micros, Micros),
    /// Longest time that the engine takes to apply a change.
    pub(crate) apply_max: Micros,
    /// Time between two checkpoints of a node's engine.
    pub(crate) checkpoint_every: Micros,
    pub(crate) tick_every: Micros,
    /// Limits of the replicas.
    pub(crate) settings: Settings,
    /// How long request IDs are remembered (P28, request IDs).
    pub(crate) request_memory_ms: u64,
    /// How far a clock may be off.
    pub(crate) clock_skew_ms: u64,
    /// Shorter than in production, like `node_timeout_ms`.
    pub(crate) heartbeat_every: Micros,
    /// Longest time until a view is on disk.
    pub(crate) view_write_max: Micros,
    /// A node that is silent for longer counts as dead.
    pub(crate) node_timeout_ms: u64,
    /// A node that is dead for longer is replaced.
    pub(crate) replace_after_ms: u64,
    /// Longest time between two faults.
    pub(crate) fault_every: Micros,
    pub(crate) faults: FaultWeights,
}

impl Plan {
    pub(crate) fn partition_count(&self) -> PartitionCount {
        PartitionCount::new(self.partitions).expect("a plan's partitions are a power of two").with_hash_tags()
    }

    /// P83 (protocol level): until when a viewleader holds the level back. In one run of three, the level rises amid the faults.
    pub(crate) fn level_held_until(&self) -> Micros {
        if (self.busy / MS).is_multiple_of(3) { self.busy / 3 } else { 0 }
    }

    /// Draws a plan, for this scenario or for a random one.
    pub(crate) fn draw(random: &mut Random, scenario: Option<Scenario>) -> Plan {
        let drawn = [
            Scenario::Calm,
            Scenario::Network,
            Scenario::Network,
            Scenario::Crashes,
            Scenario::Crashes,
            Scenario::Pauses,
            Scenario::Pauses,
            Scenario::Viewleader,
            Scenario::Damage,
            Scenario::Storm,
            Scenario::Storm,
            Scenario::Storm,
        ][random.index(12)];
        let scenario = scenario.unwrap_or(drawn);
        let has_ranges = scenario == Scenario::Ranges;
        let faults_of = if has_ranges { drawn } else { scenario };
        let founders = random.between(3, 5) as usize;
        let nodes = founders + random.between(0, 3) as usize;
        let replication = if founders == 5 && random.chance(300) { 5 } else { 3 };
        let partitions = 1 << random.between(has_ranges.into(), 2);
        let fast = random.chance(500);
        // Failovers are so frequent that most primaries leave something unfinished.
        let restless = random.chance(350);
        let tick_every = random.between(5, 15) * MS;
        let settings = Settings {
            message_bytes_max: [100, 400, 1 << 20][random.index(3)],
            window_bytes_max: [300, 2_000, 8 << 20][random.index(3)],
            uncommitted_bytes_max: [600, 4_000, 64 << 20, 64 << 20][random.index(4)],
            requests_bytes_max: 8 << 20,
            resend_ticks: random.between(1, 6) as u32,
            quiet_ticks: if restless { 1 } else { 5 },
            stuck_ticks: random.between(10, 50) as u32,
            reads_waiting_max: 1000,
            fence_records_max: 0,
            chunk_bytes_max: [1, 60, 400][random.index(3)],
            // Turns only delay messages, which these networks do anyway.
            takes_turns: false,
            log_bytes_max: [50, 300, 3_000, 16 << 20][random.index(4)],
            history_bytes_max: [0, 200, 2_000, 256 << 10][random.index(4)],
            old_values_bytes_max: if fast { 500 } else { 64 << 20 },
            names_bytes_max: 0,
        };
        let mut plan = Plan {
            scenario,
            has_claims: false,
            has_distances: false,
            nodes,
            founders,
            zones: [1, 1, 2, 3][random.index(4)],
            without_zone: None,
            partitions,
            replication,
            clients: random.between(2, 8) as usize,
            same_node_permille: [500, 900, 990][random.index(3)],
            keys: random.between(1, 3) as usize * partitions as usize,
            hot: hot_keys(partitions, random.between(2, 4) as usize),
            hot_permille: [100, 300, 600][random.index(3)],
            think_max: [1, 10, 40][random.index(3)] * MS,
            busy: random.between(1_500, 3_500) * MS,
            heal_max: 120_000 * MS,
            link: link(random, faults_of, fast),
            bandwidth: None,
            replace_after_ms: 600_000,
            sync: [(50, 300), (200, 6 * MS), (200, 40 * MS)][random.index(3)],
            apply_max: [100, 2 * MS, 40 * MS][random.index(3)],
            checkpoint_every: random.between(50, 900) * MS,
            tick_every,
            settings,
            request_memory_ms: [300, 1_500, 60_000][random.index(3)],
            clock_skew_ms: [0, 20, 500][random.index(3)],
            heartbeat_every: if restless { 15 * MS } else { 50 * MS },
            view_write_max: [MS, 5 * MS, 150 * MS][random.index(3)],
            node_timeout_ms: if restless { random.between(50, 120) } else { random.between(150, 400) },
            fault_every: if restless { random.between(10, 80) } else { random.between(60, 500) } * MS,
            faults: faults(random, faults_of),
            readers: [random.index(3), random.index(3), random.index(2)],
            listers: if has_ranges { random.between(3, 8) as usize } else { 0 },
            preferred: [0, 0, 0, 0, 1, 2][random.index(6)],
        };
        if plan.faults.wrong_clock > 0 {
            plan.readers[2] = 2;
        }
        if plan.request_memory_ms < 1_000 {
            // Requests are soon forgotten, so a small limit only makes clients wait.
            plan.settings.requests_bytes_max = 170;
        }
        plan
    }

    /// Turns on what nodes and clients may also do without, for half of the seeds of each scenario.
    pub(crate) fn with_options_of(mut self, seed: u64) -> Plan {
        if seed / 8 % 2 == 1 {
            self.has_claims = true;
            self.settings.names_bytes_max = if seed.is_multiple_of(3) { 600 } else { 1 << 20 };
        }
        self.has_distances = seed / 16 % 2 == 1 && self.scenario != Scenario::Availability;
        self
    }
}

fn link(random: &mut Random, scenario: Scenario, fast: bool) -> LinkQuality {
    let delay_max = if fast { random.between(100, 600) } else { random.between(MS, 12 * MS) };
    let quiet = LinkQuality { delay_min: 40, delay_max, ..LinkQuality::default() };
    match scenario {
        Scenario::Calm => quiet,
        Scenario::Crashes | Scenario::Pauses | Scenario::Viewleader | Scenario::Damage if random.chance(600) => quiet,
        _ => LinkQuality {
            loss_permille: [0, 5, 50, 200][random.index(4)],
            duplicate_permille: [0, 20, 200][random.index(3)],
            straggle_permille: [0, 10, 100][random.index(3)],
            straggle_max: random.between(20, 1_500) * MS,
            ..quiet
        },
    }
}

fn faults(random: &mut Random, scenario: Scenario) -> FaultWeights {
    let wrong_clock = if scenario != Scenario::Calm && random.chance(200) { 2 } else { 0 };
    let none = FaultWeights { members: random.between(1, 5), wrong_clock, ..FaultWeights::default() };
    let mut maybe = |weight: u64| if random.chance(600) { weight } else { 0 };
    match scenario {
        Scenario::Calm | Scenario::Ranges | Scenario::Availability => none,
        Scenario::Network => FaultWeights { one_way: 3, isolate: 3, split: maybe(2), lag: maybe(4), ..none },
        Scenario::Crashes => FaultWeights {
            crash: 4,
            power_loss: maybe(1),
            slow_disk: maybe(3),
            isolate: maybe(2),
            wipe: maybe(1),
            ..none
        },
        Scenario::Pauses => FaultWeights { pause: 4, isolate: maybe(1), lag: maybe(2), crash: maybe(1), ..none },
        Scenario::Viewleader => {
            FaultWeights { no_leader: 4, crash: maybe(2), pause: maybe(2), isolate: maybe(2), ..none }
        }
        Scenario::Damage => FaultWeights { damage: 2, crash: maybe(2), pause: maybe(2), isolate: maybe(2), ..none },
        Scenario::Storm => FaultWeights {
            crash: maybe(4),
            power_loss: maybe(1),
            pause: maybe(4),
            one_way: maybe(3),
            isolate: maybe(3),
            split: maybe(2),
            lag: maybe(2),
            slow_disk: maybe(2),
            no_leader: maybe(2),
            damage: maybe(1),
            wipe: maybe(1),
            ..none
        },
    }
}

/// Keys that belong to each partition in turn.
fn hot_keys(partitions: u32, count: usize) -> Vec<Bytes> {
    let turns = (0..count as u32).map(|turn| PartitionId(turn % partitions));
    let partitions = PartitionCount::new(partitions).expect("a plan's partitions are a power of two");
    let mut keys: Vec<Bytes> = Vec::new();
    for wanted in turns {
        let mut names = (0u32..).map(|number| Bytes::from(format!("h{number}")));
        let found = names.find(|key| partitions.partition_of(key) == wanted && !keys.contains(key));
        keys.extend(found);
    }
    keys
}
