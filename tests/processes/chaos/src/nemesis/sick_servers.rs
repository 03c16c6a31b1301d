//! Servers that live but don't work. Each fault lasts until the [`promise`] of the status is checked.

use super::bad_disk::keep_writing;
use super::{FaultContext, promise};
use crate::cluster::ServerRole;
use crate::error::Error;
use crate::network::LinkState;
use faults::Fault;
use std::io::{PipeReader, PipeWriter, Write};
use std::pin::pin;

pub(super) async fn hanging_disk(context: &mut FaultContext<'_>, role: ServerRole) -> Result<String, Error> {
    let target = match role {
        // The leader matters most, but a follower must be named, too.
        ServerRole::Viewleader if context.random.percent(70) => leader(context).await?,
        _ => context.choose(Some(role))?,
    };
    let control = context.cluster.slot(target).control.clone();
    let before = control.landed(Fault::DiskHangs);
    let mut writing = pin!(keep_writing(role, context.cluster.leaders().clone()));
    context.begin(context.name(target));
    context.cluster.inject(target, &[(Fault::DiskHangs, 1)])?;
    let checked = tokio::select! {
        refused = &mut writing => return Err(refused),
        checked = promise::check(context, std::slice::from_ref(&target)) => checked?,
    };
    if role == ServerRole::Viewleader {
        // The other viewleaders must carry out a failover.
        let node = Vec::from_iter(promise::choose_other(context, ServerRole::Storaged, &[]));
        promise::stop_and_write(context, &node, "a viewleader is sick").await?;
    }
    context.cluster.clear_faults()?;
    context.end();
    match control.landed(Fault::DiskHangs) - before {
        0 => Err(Error::NotLanded("no write has hung".to_owned())),
        _ => Ok(checked),
    }
}

async fn leader(context: &mut FaultContext<'_>) -> Result<usize, Error> {
    let members = context.cluster.leaders().status().await?.members;
    let leads = |index: &usize| {
        members.iter().any(|it| it.role == "leader" && it.address == context.cluster.slot(*index).address())
    };
    let leader = context.cluster.running(Some(ServerRole::Viewleader)).into_iter().find(leads);
    leader.ok_or_else(|| Error::NotLanded("no viewleader leads".to_owned()))
}

pub(super) async fn large_packets(context: &mut FaultContext<'_>) -> Result<String, Error> {
    let target = context.choose(Some(ServerRole::Storaged))?;
    let others = context.cluster.running(None).into_iter().filter(|index| *index != target);
    let links: Vec<_> = others.flat_map(|other| [(target, other), (other, target)]).collect();
    let before = context.cluster.network().affected(&links)?;
    context.begin(context.name(target));
    context.cluster.set_links(&links, LinkState::SmallOnly)?;
    let checked = promise::check(context, &[target]).await?;
    let bytes = context.cluster.network().affected(&links)? - before;
    context.cluster.clear_faults()?;
    context.end();
    match bytes {
        0 => Err(Error::NotLanded("the links carried no large packet".to_owned())),
        _ => Ok(checked),
    }
}

/// Restarts servers with a full pipe as their log. That is no reason for a warning.
pub(super) async fn blocked_logs(context: &mut FaultContext<'_>) -> Result<String, Error> {
    let mut targets = context.cluster.running(Some(ServerRole::Viewleader));
    targets.push(context.choose(Some(ServerRole::Storaged))?);
    context.begin(context.cluster.names(&targets));
    let mut unread = Vec::new();
    for target in targets {
        let (reader, writer) = full_pipe().map_err(Error::machine("fill a pipe"))?;
        context.cluster.terminate(target).await?;
        context.cluster.start_logging_to(target, writer.into()).await?;
        unread.push((reader, context.cluster.open_log(target)?));
        context.cluster.await_healthy().await?;
    }
    let verdict = promise::await_promise(context).await?;
    let notices = context.cluster.leaders().status().await?.notices;
    let named = notices.iter().filter(|notice| notice.contains("log collector")).count();
    if named != unread.len() {
        return Err(Error::Cluster(format!("status names {named} of {} blocked logs: {notices:?}", unread.len())));
    }
    let checked = promise::keep(context, &verdict, &[]).await?;
    for (mut reader, mut log) in unread {
        std::thread::spawn(move || std::io::copy(&mut reader, &mut log));
    }
    context.end();
    Ok(checked)
}

fn full_pipe() -> std::io::Result<(PipeReader, PipeWriter)> {
    let (reader, mut writer) = std::io::pipe()?;
    rustix::io::ioctl_fionbio(&writer, true)?;
    while writer.write(&[b'\n'; 4096]).is_ok() {}
    rustix::io::ioctl_fionbio(&writer, false)?;
    Ok((reader, writer))
}
