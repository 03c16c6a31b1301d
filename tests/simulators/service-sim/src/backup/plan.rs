//! What a seed chooses before its run: sizes, periods, and the kinds of faults.

use check::random::Random;
use std::collections::BTreeSet;
use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Fault {
    StoreLate,
    StoreFlaky,
    StoreDown,
    ForgottenChanges,
    Recovery,
    ColdCopy,
    ViewleaderRestart,
    ArchiverKilled,
    ArchiverPaused,
    ArchiverCutOff,
    ArchiverStopped,
    SecondArchiver,
    OtherKeep,
    ClusterClock,
    HostClock,
    RestartInThePast,
    RestartAfterTheFuture,
    BucketSlow,
    BucketDown,
    BucketFull,
    BucketRefuses,
    BucketFailsLate,
    BucketListsLate,
    BucketSilent,
    ObjectUnreadable,
    ObjectLost,
    ObjectDamaged,
    VolumeVanishes,
}

const FAULTS: [Fault; 28] = {
    use Fault::*;
    [
        StoreLate,
        StoreFlaky,
        StoreDown,
        ForgottenChanges,
        Recovery,
        ColdCopy,
        ViewleaderRestart,
        ArchiverKilled,
        ArchiverPaused,
        ArchiverCutOff,
        ArchiverStopped,
        SecondArchiver,
        OtherKeep,
        ClusterClock,
        HostClock,
        RestartInThePast,
        RestartAfterTheFuture,
        BucketSlow,
        BucketDown,
        BucketFull,
        BucketRefuses,
        BucketFailsLate,
        BucketListsLate,
        BucketSilent,
        ObjectUnreadable,
        ObjectLost,
        ObjectDamaged,
        VolumeVanishes,
    ]
};

/// After one of these, the archive may lack points. Most promises can be judged only without them.
const LOSSES: [Fault; 2] = [Fault::ObjectLost, Fault::ObjectDamaged];

/// Far longer than any run.
pub(crate) const LONG_KEEP: Duration = Duration::from_secs(30 * 86_400);
/// What `--keep` is without the flag.
pub(crate) const KEEP_BY_DEFAULT: Duration = Duration::from_secs(90);

#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// About half of the kinds. With all kinds in each run, the rare sequences would never get through.
    pub(crate) faults: BTreeSet<Fault>,
    /// For how long they come.
    pub(crate) storm: Duration,
    pub(crate) fault_pause_max: Duration,
    pub(crate) partitions: u32,
    pub(crate) viewleaders: usize,
    pub(crate) keys: u64,
    /// The keys of so many partitions are written once, before the first point.
    pub(crate) cold_partitions: u32,
    pub(crate) write_pause_max: Duration,
    pub(crate) block_bytes: usize,
    pub(crate) is_encrypted: bool,
    /// The flags of the first archiver.
    pub(crate) every: Duration,
    pub(crate) keep: Duration,
    pub(crate) read_back_every: Duration,
}

impl Plan {
    pub(crate) fn new(random: &mut Random) -> Plan {
        let chance = |fault: &Fault| if LOSSES.contains(fault) { 150 } else { 500 };
        let partitions = 1 << random.between(0, 3);
        Plan {
            faults: FAULTS.into_iter().filter(|fault| random.chance(chance(fault))).collect(),
            storm: Duration::from_secs(random.between(300, 900)),
            fault_pause_max: Duration::from_secs(random.between(15, 90)),
            partitions,
            viewleaders: if random.chance(500) { 1 } else { 3 },
            keys: random.between(4, 60),
            cold_partitions: if random.chance(500) { partitions / 2 } else { 0 },
            write_pause_max: Duration::from_millis(random.between(500, 4_000)),
            block_bytes: 1 << random.between(10, 12),
            is_encrypted: random.chance(200),
            every: Duration::from_secs(random.between(2, 6)),
            keep: if random.chance(150) { LONG_KEEP } else { Duration::from_secs(random.between(120, 360)) },
            read_back_every: Duration::from_secs(random.between(200, 900)),
        }
    }
}
