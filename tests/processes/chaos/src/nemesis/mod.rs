//! The faults, one file for each kind.
//!
//! Each fault picks a target, takes effect for a while, proves that it did, and is then removed. Every fault is one
//! that the cluster promises to survive, and the next fault waits until the cluster has recovered. A fault may
//! therefore destroy one of several replicas.
//!
//! To add a fault, write a file with a `run` function and add the fault to [`FaultKind`], `KINDS` and
//! [`FaultKind::run`]. Change servers and links only through the cluster's methods, which note it for the causes of waits.

mod bad_disk;
mod bad_links;
mod bit_flips;
mod blackout;
mod crash_loop;
mod fault_context;
mod fault_kind;
mod housekeeping;
mod join_and_leave;
mod kill;
mod leaders_down;
mod network_cuts;
mod new_authority;
mod node_wipe;
mod pause;
mod power_cut;
mod promise;
mod restart;
mod reverted_disk;
mod rot;
mod sick_servers;
mod slow_disks;
mod viewleader_wipe;
mod wrong_clocks;
mod zone_loss;

pub(crate) use fault_context::FaultContext;
pub(crate) use fault_kind::{FaultKind, KINDS};

use crate::cluster::ServerRole;
use crate::error::Error;
use faults::Fault;

impl FaultKind {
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
            FaultKind::HiddenPause => pause::hidden(context).await,
            FaultKind::Slow => bad_links::slow(context).await,
            FaultKind::Lossy => bad_links::lossy(context).await,
            FaultKind::LargePackets => sick_servers::large_packets(context).await,
            FaultKind::BlockedLogs => sick_servers::blocked_logs(context).await,
            FaultKind::Promise => promise::run(context).await,
            FaultKind::DiskHangs => sick_servers::hanging_disk(context, ServerRole::Storaged).await,
            FaultKind::LeaderDiskHangs => sick_servers::hanging_disk(context, ServerRole::Viewleader).await,
            FaultKind::FsyncSlow => bad_disk::slow(context, ServerRole::Storaged).await,
            FaultKind::FsyncFails => bad_disk::fails(context, ServerRole::Storaged, Fault::FsyncFails).await,
            FaultKind::DiskFull => bad_disk::fails(context, ServerRole::Storaged, Fault::DiskFull).await,
            FaultKind::Flip => bit_flips::run(context, ServerRole::Storaged).await,
            FaultKind::Rot => rot::run(context).await,
            FaultKind::AllDisksSlow => slow_disks::all_slow(context).await,
            FaultKind::Stalls => slow_disks::stalls(context).await,
            FaultKind::LostValues => housekeeping::lost_values(context, false).await,
            FaultKind::CutRepair => housekeeping::lost_values(context, true).await,
            FaultKind::CutCompaction => housekeeping::interrupted_compaction(context).await,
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
            FaultKind::Zones => zone_loss::run(context).await,
            FaultKind::Rotate => new_authority::run(context).await,
        }
    }
}
