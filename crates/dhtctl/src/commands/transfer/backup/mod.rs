//! `backup`: copies all keys as they were at one instant, once or continuously.
//!
//! A single backup into a directory is made of [`files`] of JSON. All others are an [`archive`].

mod files;
mod partition_files;

use super::targets;
use super::terminal_operator::TerminalOperator;
use crate::connection::admin::Admin;
use crate::connection::client_errors::to_failure;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::{output, waiting};
use archive::{Follower, Reader, Target};
use clap::Args;
use client::{Client, Leaders, Options, Reporter};
use daemon::{Exit, Failure};
use futures::FutureExt;
use restore::Setup;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::Duration;
use store::Store;
use types::health::Task;

const KEEP: Duration = Duration::from_secs(7 * 24 * 3600);
const EVERY: Duration = Duration::from_secs(5);
/// `dhtctl status` complains about a backup that is a minute behind.
const EVERY_MAX: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "A backup shows the cluster as it was at one instant. It never has half a transaction. For that, all writes wait for a \
    few milliseconds. With --follow, it has such a point every five seconds, and dhtctl status tells whether it is current.\n\n\
    It has all keys with their times to live, the users, the settings, and the newest fencing token. It has no certificates of the \
    cluster, leases or locks. Protect it like the cluster. A single backup into a directory has a JSON object per line, unless it is \
    encrypted.\n\n\
    For a bucket, set AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION, and AWS_ENDPOINT_URL unless it is at Amazon. \
    AWS_CA_BUNDLE names the certificate of a private authority, and HTTPS_PROXY a proxy."
)]
pub(crate) struct BackupFlags {
    /// Where to put the backup: a directory, or s3://BUCKET/PREFIX. It must be empty or new, unless --follow continues it.
    target: PathBuf,
    /// Keep the backup current until the command is stopped. It writes a last point then.
    #[arg(long)]
    follow: bool,
    /// How far back points are kept. The archive remembers it. [default: what it remembers, or 7d]
    #[arg(long, value_name = "TIME", requires = "follow", value_parser = keep)]
    keep: Option<Duration>,
    /// The time between two points. [default: 5s]
    #[arg(long, value_name = "TIME", requires = "follow", value_parser = every)]
    every: Option<Duration>,
    /// Encrypt it with the key in this file. Without the key, nothing can be restored.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Only tell the cluster that this target is no longer followed, so that dhtctl status doesn't complain. After
    /// that, a follower may begin anew in a target that has lost its points.
    #[arg(long, conflicts_with_all = ["follow", "key_file"])]
    forget: bool,
    #[command(flatten)]
    cluster: ClusterFlags,
}

fn keep(text: &str) -> Result<Duration, String> {
    let time = daemon::settings::duration(text)?;
    if (1..1 << 32).contains(&time.as_secs()) { Ok(time) } else { Err("choose 1s to 100y".to_owned()) }
}

fn every(text: &str) -> Result<Duration, String> {
    let time = daemon::settings::duration(text)?;
    if (Duration::from_millis(100)..=EVERY_MAX).contains(&time) {
        Ok(time)
    } else {
        Err("choose 100ms to 30s".to_owned())
    }
}

async fn follower(leaders: Leaders, timeout: Duration, target: Target) -> Result<Follower, Failure> {
    let store = Store::from(Client::connect_through(leaders, Options { timeout }).await.map_err(to_failure)?);
    let setup = |store: Store| {
        async move { Ok(Setup::of_cluster(&store, &TerminalOperator::default()).await?.text()) }.boxed_local()
    };
    Ok(Follower { store, target, setup, keep: None, keep_by_default: KEEP, every: EVERY, progress: Default::default() })
}

/// For the playground.
pub(crate) async fn follow_into(
    leaders: Leaders,
    directory: &Path,
    stop: impl Future<Output = ()>,
) -> Result<(), Failure> {
    let follower = follower(leaders, TIMEOUT, targets::open(directory, None)?).await?;
    follower.follow(stop).await.map_err(|error| targets::failure(follower.target.name(), error))
}

pub(crate) async fn run(globals: &GlobalFlags, flags: BackupFlags) -> Result<Exit, Failure> {
    if flags.forget {
        return forget(globals, &flags).await;
    }
    let target = targets::open(&flags.target, flags.key_file.as_deref())?;
    if !flags.follow && !target.is_encrypted() && target.directory().is_some() {
        return files::run(globals, flags.target, flags.cluster).await;
    }
    let (name, leaders) = (target.name().to_owned(), globals.leaders(&flags.cluster)?);
    let follower = loop {
        match follower(leaders.clone(), globals.timeout, target.clone()).await {
            Err(Failure { exit: Exit::Unavailable, message }) if flags.follow => {
                output::note(&format!("waiting for the cluster: {message}"));
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            connected => break connected?,
        }
    };
    let failed = |error| targets::failure(&name, error);
    if !flags.follow {
        let time = archive::time_text(follower.once().await.map_err(failed)?);
        let (partitions, (_, bytes)) =
            (follower.store.partitions().get(), Reader::open(target).await.map_err(failed)?.size());
        return output::print(
            globals.output,
            || format!("backed up {partitions} partitions to {name}, {}, as of {time}", output::bytes(bytes)),
            || json!({ "directory": name, "partitions": partitions, "bytes": bytes, "time": time }),
            || vec![bytes.to_string()],
        );
    }
    waiting::end();
    if std::env::var_os("RUST_LOG").is_none() {
        daemon::logging::init(Some("warn,archive=info"), daemon::logging::LogFormat::Text)?;
    }
    let follower = Follower { keep: flags.keep, every: flags.every.unwrap_or(EVERY), ..follower };
    let cannot_catch =
        |error| Failure::unavailable(format!("can't catch signals: {error}; check the limits of your account"));
    let (stop, stopped) = tokio::sync::oneshot::channel();
    let signals = async {
        daemon::shutdown::requested(false).await.map_err(cannot_catch)?;
        let _ended_already = stop.send(());
        daemon::shutdown::requested(false).await.map_err(cannot_catch)?;
        Err(Failure::unavailable(format!(
            "{name}: the follower was stopped again before its last point, so the backup may lack the latest writes"
        )))
    };
    tokio::select! {
        outcome = signals => outcome,
        outcome = follower.follow(async { drop(stopped.await) }) => outcome.map(|()| Exit::Done).map_err(failed),
    }
}

async fn forget(globals: &GlobalFlags, flags: &BackupFlags) -> Result<Exit, Failure> {
    let (_, details) = Admin::new(globals, &flags.cluster)?.status_in_detail().await?;
    // The directory may be on another machine, so its name counts as it is given, too.
    let names = [flags.target.display().to_string(), Target::name_of(&flags.target)];
    let is_meant = |task: &&Task| task.kind == Task::BACKUP && names.contains(&task.name);
    let Some(task) = details.tasks.iter().find(is_meant) else {
        return Err(Failure::new(
            Exit::NotFound,
            format!("the cluster knows no backup {}; dhtctl status lists them", names[1]),
        ));
    };
    let reporter = Reporter::new(globals.leaders(&flags.cluster)?, Task::BACKUP, "");
    reporter.leave(vec![Task::new(Task::BACKUP, &task.name).done()]).await.map_err(to_failure)?;
    let text =
        format!("the cluster has forgotten {}; its objects stay, and a running follower announces it again", task.name);
    output::print(globals.output, || text, || json!({ "forgotten": task.name }), Vec::new)
}
