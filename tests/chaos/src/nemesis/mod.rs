//! The faults, one file for each kind.
//!
//! Each fault picks a target, takes effect for a while, proves that it did, and is then removed. Every fault is one
//! that the cluster promises to survive, and the next fault waits until the cluster has recovered. A fault may
//! therefore destroy one of several replicas.
//!
//! To add a fault, write a file with a `run` function and add the fault to [`FaultKind`], `KINDS` and
//! [`FaultKind::run`].

mod bad_disk;
mod bad_links;
mod bit_flips;
mod blackout;
mod crash_loop;
mod join_and_leave;
mod kill;
mod leaders_down;
mod network_cuts;
mod new_authority;
mod node_wipe;
mod pause;
mod power_cut;
mod restart;
mod reverted_disk;
mod rot;
mod viewleader_wipe;
mod wrong_clocks;

use crate::cluster::{ServerRole, TestCluster};
use crate::error::Error;
use crate::progress_display::ProgressDisplay;
use crate::random::Random;
use crate::workload::SharedLoad;
use faults::Fault;
use std::time::{Duration, Instant};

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
    FsyncSlow,
    FsyncFails,
    DiskFull,
    Flip,
    Rot,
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
    Rotate,
    EmptyCut,
    OwnEnd,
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
    (FaultKind::FsyncSlow, "fsync-slow", "slow down the fsyncs of a storage node"),
    (FaultKind::FsyncFails, "fsync-fails", "make an fsync of a storage node fail; the node must exit"),
    (FaultKind::DiskFull, "disk-full", "fill the disk of a storage node; the node must exit"),
    (FaultKind::Flip, "flip", "flip bits in the files of a stopped storage node"),
    (FaultKind::Rot, "rot", "flip bits in cold data of a running storage node; a verification must repair them"),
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
    (FaultKind::Rotate, "rotate", "replace the certificate authority of an encrypted cluster, and kill a server"),
];

/// Faults for testing the harness. Each must fail the run.
const FOR_TESTS: &[(FaultKind, &str)] = &[(FaultKind::EmptyCut, "empty-cut"), (FaultKind::OwnEnd, "own-end")];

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
        matches!(self, FaultKind::PowerOne | FaultKind::PowerMajority | FaultKind::PowerAll)
    }

    /// Injects the fault, removes it, and returns a description of its effect.
    ///
    /// # Errors
    /// [`Error::NotLanded`] if nothing shows that the fault took effect.
    pub(crate) async fn run(self, context: &mut FaultContext<'_>) -> Result<String, Error> {
        match self {
            FaultKind::Kill => kill::run(context).await,
            FaultKind::Pause => pause::run(context, pause::Length::Short).await,
            FaultKind::LongPause => pause::run(context, pause::Length::Long).await,
            FaultKind::Restart => restart::one(context).await,
            FaultKind::Rolling => restart::rolling(context).await,
            FaultKind::CrashLoop => crash_loop::run(context).await,
            FaultKind::Blackout => blackout::run(context).await,
            FaultKind::LeadersDown => leaders_down::run(context).await,
            FaultKind::PowerOne => power_cut::run(context, power_cut::Extent::One).await,
            FaultKind::PowerMajority => power_cut::run(context, power_cut::Extent::Majority).await,
            FaultKind::PowerAll => power_cut::run(context, power_cut::Extent::All).await,
            FaultKind::Cut => network_cuts::run(context, network_cuts::CutShape::Isolated).await,
            FaultKind::OneWay => network_cuts::run(context, network_cuts::CutShape::OneWay).await,
            FaultKind::Split => network_cuts::run(context, network_cuts::CutShape::Halves).await,
            FaultKind::Bridge => network_cuts::run(context, network_cuts::CutShape::Bridge).await,
            FaultKind::EmptyCut => network_cuts::run(context, network_cuts::CutShape::Nothing).await,
            FaultKind::OwnEnd => kill::after_its_own_end(context).await,
            FaultKind::Slow => bad_links::slow(context).await,
            FaultKind::Lossy => bad_links::lossy(context).await,
            FaultKind::FsyncSlow => bad_disk::slow(context, ServerRole::Storaged).await,
            FaultKind::FsyncFails => bad_disk::fails(context, ServerRole::Storaged, Fault::FsyncFails).await,
            FaultKind::DiskFull => bad_disk::fails(context, ServerRole::Storaged, Fault::DiskFull).await,
            FaultKind::Flip => bit_flips::run(context, ServerRole::Storaged).await,
            FaultKind::Rot => rot::run(context).await,
            FaultKind::Wipe => node_wipe::run(context).await,
            FaultKind::LeaderFsyncSlow => bad_disk::slow(context, ServerRole::Viewleader).await,
            FaultKind::LeaderFsyncFails => bad_disk::fails(context, ServerRole::Viewleader, Fault::FsyncFails).await,
            FaultKind::LeaderDiskFull => bad_disk::fails(context, ServerRole::Viewleader, Fault::DiskFull).await,
            FaultKind::LeaderFlip => bit_flips::run(context, ServerRole::Viewleader).await,
            FaultKind::LeaderWipe => viewleader_wipe::wiped(context).await,
            FaultKind::Clock => wrong_clocks::one(context, ServerRole::Storaged).await,
            FaultKind::LeaderClock => wrong_clocks::one(context, ServerRole::Viewleader).await,
            FaultKind::AllClocks => wrong_clocks::all(context).await,
            FaultKind::Revert => reverted_disk::run(context).await,
            FaultKind::Members => join_and_leave::run(context).await,
            FaultKind::Rotate => new_authority::run(context).await,
        }
    }
}

/// Everything that a fault can work with.
pub(crate) struct FaultContext<'a> {
    pub(crate) cluster: &'a mut TestCluster,
    pub(crate) random: Random,
    /// How long the fault should last.
    pub(crate) hold: Duration,
    pub(crate) display: &'a ProgressDisplay,
    pub(crate) load: &'a SharedLoad,
    pub(crate) kind: FaultKind,
    /// The target and start of the fault, once they are known.
    pub(crate) began: Option<(String, Instant)>,
    /// When the fault was removed.
    pub(crate) ended: Option<Instant>,
}

impl FaultContext<'_> {
    /// Records that the fault takes effect now.
    fn begin(&mut self, target: impl Into<String>) {
        let target = target.into();
        self.display.fault_begins(self.kind.name(), &target);
        self.began = Some((target, Instant::now()));
        self.load.meter.fault_begins();
    }

    /// Records that the fault has been removed and the cluster can recover.
    fn end(&mut self) {
        self.ended = Some(Instant::now());
        self.load.meter.fault_ends();
    }

    async fn hold(&self) {
        tokio::time::sleep(self.hold).await;
    }

    /// Picks a running server, of one role or any.
    fn choose(&mut self, role: Option<ServerRole>) -> Result<usize, Error> {
        let running = self.cluster.running(role);
        let chosen = self.random.choose(&running).copied();
        chosen.ok_or_else(|| Error::NotLanded("no suitable server is running".to_owned()))
    }

    /// Picks different running servers of a role. `count` turns the number of candidates into the number to pick.
    fn choose_several(&mut self, role: ServerRole, count: impl FnOnce(usize) -> usize) -> Vec<usize> {
        let mut running = self.cluster.running(Some(role));
        self.random.shuffle(&mut running);
        running.truncate(count(running.len()));
        running.sort_unstable();
        running
    }

    fn name(&self, index: usize) -> String {
        self.cluster.slot(index).name.clone()
    }
}
