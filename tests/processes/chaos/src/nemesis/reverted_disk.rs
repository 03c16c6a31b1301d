//! Reverts a storage node to an old copy of its directory, like a virtual machine to a snapshot. The copy lacks writes that
//! the node has confirmed, so the node must exit with 5. It then gets its real directory back, or is replaced by a new node.

use super::{FaultContext, node_wipe};
use crate::cluster::ServerRole;
use crate::error::Error;
use daemon::Exit;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

/// The node goes on for at least this long after the copy, so that the others hear of its later state.
const GOES_ON_MIN: Duration = Duration::from_millis(1_500);
const REFUSED_WITHIN: Duration = Duration::from_secs(30);

pub(super) async fn run(context: &mut FaultContext<'_>) -> Result<String, Error> {
    let target = context.choose(Some(ServerRole::Storaged))?;
    let node = node_wipe::await_node_id(context, target, None).await?;
    let directory = context.cluster.slot(target).data_dir.clone();
    let (copy, real) = (directory.with_extension("copy"), directory.with_extension("real"));
    context.begin(context.name(target));
    context.cluster.pause(target).await?;
    tokio::task::block_in_place(|| copy_directory(&directory, &copy)).map_err(Error::file(&copy))?;
    context.cluster.resume(target).await?;
    context.cluster.await_healthy().await?;
    let done_before: u64 = context.load.meter.done().iter().sum();
    tokio::time::sleep(context.hold.max(GOES_ON_MIN)).await;
    let done = context.load.meter.done().iter().sum::<u64>() - done_before;
    if done == 0 {
        fs::remove_dir_all(&copy).map_err(Error::file(&copy))?;
        return Err(Error::NotLanded("nothing was written after the copy".to_owned()));
    }
    match context.random.percent(50) {
        true => context.cluster.kill(target).await?,
        false => context.cluster.terminate(target).await?,
    }
    context.cluster.sync_disk(target);
    fs::rename(&directory, &real).and_then(|()| fs::rename(&copy, &directory)).map_err(Error::file(&directory))?;
    context.cluster.start_at(target).await?;
    context.cluster.await_exit(target, Exit::Denied, REFUSED_WITHIN, "on an old copy of its directory").await?;
    let then = if context.random.percent(50) {
        context.cluster.sync_disk(target);
        fs::remove_dir_all(&directory).and_then(|()| fs::rename(&real, &directory)).map_err(Error::file(&directory))?;
        context.cluster.start_at(target).await?;
        "returned on its real directory".to_owned()
    } else {
        fs::remove_dir_all(&real).map_err(Error::file(&real))?;
        format!("was replaced by {}", node_wipe::replace(context, target, node).await?)
    };
    context.end();
    Ok(format!("a copy from {done} operations ago was refused; {node} {then}"))
}

fn copy_directory(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        match entry.file_type()?.is_dir() {
            true => copy_directory(&entry.path(), &to.join(entry.file_name()))?,
            false => _ = fs::copy(entry.path(), to.join(entry.file_name()))?,
        }
    }
    Ok(())
}
