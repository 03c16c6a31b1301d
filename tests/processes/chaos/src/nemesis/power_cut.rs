//! Cuts the power of some machines: their servers die, and lose a random part of what they had not synced. Each must
//! start again, with an undamaged store.
//!
//! Most of the time, little is unsynced. So the disks stop completing syncs a moment before the cut, often from a rare
//! sync on, such as that of a checkpoint. Sometimes the servers are only killed at that moment, and the power fails during
//! or after their next start.

use super::{FaultContext, bad_disk};
use crate::cluster::ServerRole;
use crate::error::Error;
use faults::power::Losses;
use std::path::Path;
use std::time::{Duration, Instant};

#[derive(Clone, Copy, Debug)]
pub(super) enum Extent {
    One,
    Majority,
    All,
}

/// The sync that begins the stall.
#[derive(Clone, Copy, Debug)]
enum Aim {
    /// After this many others.
    AnySync(usize),
    Engine,
    Directory,
}

/// A cut that loses nothing is repeated.
const ATTEMPTS: usize = 10;
/// How long to wait for the sync that is aimed at.
const AIM_MAX: Duration = Duration::from_millis(500);
/// How long the servers go on with stalled disks.
const STALL_MAX: Duration = Duration::from_millis(40);
/// About as many syncs as a server makes while it starts.
const SYNCS_OF_A_START: usize = 16;
const STARTS_WITHIN: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(super) async fn run(context: &mut FaultContext<'_>, extent: Extent) -> Result<String, Error> {
    let targets = match extent {
        Extent::One => vec![context.choose(None)?],
        Extent::Majority => [ServerRole::Viewleader, ServerRole::Storaged]
            .map(|role| context.choose_several(role, |running| running / 2 + 1))
            .concat(),
        Extent::All => context.cluster.running(None),
    };
    let writing = bad_disk::keep_writing(ServerRole::Viewleader, context.cluster.leaders().clone());
    context.begin(context.cluster.names(&targets));
    let landed = tokio::select! {
        refused = writing => return Err(refused),
        landed = cut_until_something_is_lost(context, &targets) => landed?,
    };
    context.end();
    Ok(landed)
}

async fn cut_until_something_is_lost(context: &mut FaultContext<'_>, targets: &[usize]) -> Result<String, Error> {
    let aims: &[Aim] = match targets.iter().any(|target| context.cluster.slot(*target).role == ServerRole::Storaged) {
        true => &[Aim::AnySync(0), Aim::Engine, Aim::Engine, Aim::Directory],
        false => &[Aim::AnySync(0)],
    };
    for _ in 0..ATTEMPTS {
        let mut aim = aims[context.random.below(aims.len())];
        let after_a_kill = context.random.percent(25);
        if after_a_kill {
            stall_and_kill(context, targets, aim).await?;
            start(context, targets).await?;
            aim = Aim::AnySync(context.random.below(3 * SYNCS_OF_A_START));
        }
        stall_and_kill(context, targets, aim).await?;
        let lost = lose_unsynced(context, targets)?;
        tokio::time::sleep(context.random.between(Duration::ZERO, context.hold)).await;
        start(context, targets).await?;
        await_started(context, targets).await?;
        context.cluster.check_no_damage()?;
        if !lost.is_empty() {
            return Ok(format!("{}{}", if after_a_kill { "soon after a kill, " } else { "" }, lost.join("; ")));
        }
    }
    Err(Error::NotLanded(format!("{ATTEMPTS} power cuts have lost nothing")))
}

async fn stall_and_kill(context: &mut FaultContext<'_>, targets: &[usize], aim: Aim) -> Result<(), Error> {
    let disks: Vec<_> = targets.iter().filter_map(|target| context.cluster.disk(*target).cloned()).collect();
    for aim in [aim, Aim::AnySync(0)] {
        disks.iter().for_each(|disk| disk.stall_from(aim.matcher()));
        let began = Instant::now();
        while disks.iter().all(|disk| disk.stalled_at().is_none()) && began.elapsed() < AIM_MAX {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    tokio::time::sleep(context.random.between(Duration::ZERO, STALL_MAX)).await;
    context.cluster.kill_together(targets).await
}

impl Aim {
    fn matcher(mut self) -> impl FnMut(&Path) -> bool {
        move |path| match &mut self {
            Aim::AnySync(0) => true,
            Aim::AnySync(others) => {
                *others -= 1;
                false
            }
            Aim::Engine => {
                path.parent().is_some_and(|folder| ["sled", "values", "redb"].iter().any(|name| folder.ends_with(name)))
            }
            Aim::Directory => path.is_dir(),
        }
    }
}

/// Returns a description for each server that has lost something.
fn lose_unsynced(context: &mut FaultContext<'_>, targets: &[usize]) -> Result<Vec<String>, Error> {
    let mut lost = Vec::new();
    for target in targets {
        let Some(disk) = context.cluster.disk(*target) else { continue };
        let losses = disk.cut_power(&mut |bound| context.random.next() % bound);
        let mut losses = losses.map_err(Error::machine(format!("cut the power of {}", context.name(*target))))?;
        // The lock file is never synced, and losing it proves nothing.
        losses.remove(Path::new("LOCK"));
        if !losses.is_empty() {
            lost.push(format!("{} lost {}", context.name(*target), describe(&losses)));
        }
    }
    Ok(lost)
}

fn describe(losses: &Losses) -> String {
    let files = losses.iter().map(|(path, loss)| {
        let sectors = format!("{} sectors", loss.sectors);
        let parts = [(loss.sectors > 0, sectors.as_str()), (loss.length, "length"), (loss.name, "name")];
        let parts: Vec<&str> = parts.into_iter().filter_map(|(is_lost, part)| is_lost.then_some(part)).collect();
        format!("{} ({})", path.display(), parts.join(", "))
    });
    files.collect::<Vec<_>>().join(", ")
}

async fn start(context: &mut FaultContext<'_>, targets: &[usize]) -> Result<(), Error> {
    for target in targets {
        context.cluster.start_at(*target).await?;
    }
    Ok(())
}

async fn await_started(context: &FaultContext<'_>, targets: &[usize]) -> Result<(), Error> {
    let began = Instant::now();
    for target in targets {
        while !context.cluster.has_started(*target).await {
            context.cluster.check_processes()?;
            if began.elapsed() > STARTS_WITHIN {
                return Err(Error::Cluster(format!("{} does not become ready again", context.name(*target))));
            }
            tokio::time::sleep(4 * POLL_INTERVAL).await;
        }
    }
    Ok(())
}
