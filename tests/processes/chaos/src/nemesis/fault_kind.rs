//! The kinds of faults, and their names.

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum FaultKind {
    Kill,
    Pause,
    LongPause,
    Restart,
    Rolling,
    CrashLoop,
    Blackout,
    LeadersDown,
    PowerOne,
    PowerMajority,
    PowerAll,
    Cut,
    OneWay,
    Split,
    Bridge,
    Slow,
    Lossy,
    LargePackets,
    BlockedLogs,
    Promise,
    DiskHangs,
    LeaderDiskHangs,
    FsyncSlow,
    AllDisksSlow,
    Stalls,
    FsyncFails,
    DiskFull,
    Flip,
    Rot,
    LostValues,
    CutRepair,
    CutCompaction,
    Wipe,
    Revert,
    LeaderFsyncSlow,
    LeaderFsyncFails,
    LeaderDiskFull,
    LeaderFlip,
    LeaderWipe,
    Clock,
    LeaderClock,
    AllClocks,
    Members,
    Zones,
    Rotate,
    EmptyCut,
    OwnEnd,
    HiddenPause,
}

/// All faults with their names and descriptions, roughly from mild to severe.
pub(crate) const KINDS: &[(FaultKind, &str, &str)] = &[
    (FaultKind::Kill, "kill", "kill one server and restart it later"),
    (FaultKind::Pause, "pause", "stop one server for less than all timeouts"),
    (FaultKind::LongPause, "long-pause", "stop one server for longer than all timeouts"),
    (FaultKind::Restart, "restart", "restart one server cleanly"),
    (FaultKind::Rolling, "rolling", "restart all servers one after the other, as for an upgrade"),
    (FaultKind::CrashLoop, "crash-loop", "kill one server repeatedly while it starts"),
    (FaultKind::Blackout, "blackout", "kill all servers at once"),
    (FaultKind::LeadersDown, "leaders-down", "kill all viewleaders"),
    (FaultKind::PowerOne, "power-one", "cut the power of one server: it loses a part of what it has not synced"),
    (FaultKind::PowerMajority, "power-majority", "cut the power of most storage nodes and most viewleaders"),
    (FaultKind::PowerAll, "power-all", "cut the power of all servers"),
    (FaultKind::Cut, "cut", "cut one server off from all others"),
    (FaultKind::OneWay, "one-way", "keep one server from sending, or from receiving"),
    (FaultKind::Split, "split", "split the servers into two halves"),
    (FaultKind::Bridge, "bridge", "split the servers so that only one can reach both halves"),
    (FaultKind::Slow, "slow", "delay everything sent to and from one server"),
    (FaultKind::Lossy, "lossy", "lose packets and break connections everywhere"),
    (
        FaultKind::LargePackets,
        "large-packets",
        "lose the large packets of a storage node, and check what status promises",
    ),
    (
        FaultKind::BlockedLogs,
        "blocked-logs",
        "read no logs of the viewleaders and a node, and check what status promises",
    ),
    (FaultKind::Promise, "promise", "stop a storage node and a viewleader when status has allowed that for 15 s"),
    (FaultKind::DiskHangs, "disk-hangs", "make the disk of a storage node hang, and check what status promises"),
    (FaultKind::LeaderDiskHangs, "leader-disk-hangs", "make the disk of a viewleader hang, and kill a storage node"),
    (FaultKind::FsyncSlow, "fsync-slow", "slow down the fsyncs of a storage node"),
    (FaultKind::AllDisksSlow, "all-disks-slow", "slow down the fsyncs of all storage nodes; the view must stay"),
    (FaultKind::Stalls, "stalls", "make the disk of a storage node hang three times; status must name it"),
    (FaultKind::FsyncFails, "fsync-fails", "make an fsync of a storage node fail; the node must exit"),
    (FaultKind::DiskFull, "disk-full", "fill the disk of a storage node; the node must exit"),
    (FaultKind::Flip, "flip", "flip bits in the files of a stopped storage node"),
    (FaultKind::Rot, "rot", "flip bits in cold data of a running storage node; a verification must repair them"),
    (FaultKind::LostValues, "lost-values", "remove or shorten a value file, and check what status promises"),
    (FaultKind::CutRepair, "cut-repair", "the same, and kill the node or cut its power during the repair"),
    (FaultKind::CutCompaction, "cut-compaction", "kill a storage node or cut its power during a compaction"),
    (FaultKind::Wipe, "wipe", "delete the data of a storage node; it returns as a new node"),
    (FaultKind::Revert, "revert", "start a storage node on an old copy of its directory; it must exit"),
    (FaultKind::LeaderFsyncSlow, "leader-fsync-slow", "slow down the fsyncs of a viewleader"),
    (FaultKind::LeaderFsyncFails, "leader-fsync-fails", "make an fsync of a viewleader fail; it must exit"),
    (FaultKind::LeaderDiskFull, "leader-disk-full", "fill the disk of a viewleader; it must exit"),
    (FaultKind::LeaderFlip, "leader-flip", "flip a bit in the files of a stopped viewleader; it must not use them"),
    (FaultKind::LeaderWipe, "leader-wipe", "delete the data of a viewleader; it returns as a new member"),
    (FaultKind::Clock, "clock", "move the wall clock of a storage node by hours or days"),
    (FaultKind::LeaderClock, "leader-clock", "move the wall clock of a viewleader by hours or days"),
    (FaultKind::AllClocks, "all-clocks", "move all wall clocks by hours or days, and correct them again"),
    (FaultKind::Members, "members", "add and remove a storage node, change weights, abort moves, kill a server"),
    (FaultKind::Zones, "zones", "kill whole zones while groups merge and split; needs --zones 3 and --nodes 12"),
    (FaultKind::Rotate, "rotate", "replace the certificate authority of an encrypted cluster, and kill a server"),
];

/// Faults for testing the harness. Each must fail the run.
const FOR_TESTS: &[(FaultKind, &str)] =
    &[(FaultKind::EmptyCut, "empty-cut"), (FaultKind::OwnEnd, "own-end"), (FaultKind::HiddenPause, "hidden-pause")];

impl FaultKind {
    pub(crate) fn name(self) -> &'static str {
        let mut all = KINDS.iter().map(|(kind, name, _)| (*kind, *name)).chain(FOR_TESTS.iter().copied());
        all.find(|(kind, _)| *kind == self).map_or("", |(_, name)| name)
    }

    pub(crate) fn named(name: &str) -> Option<FaultKind> {
        let mut all = KINDS.iter().map(|(kind, name, _)| (*kind, *name)).chain(FOR_TESTS.iter().copied());
        all.find(|(_, known)| *known == name).map(|(kind, _)| kind)
    }

    pub(crate) fn cuts_power(self) -> bool {
        use FaultKind::*;
        matches!(self, PowerOne | PowerMajority | PowerAll | CutRepair | CutCompaction)
    }
}
