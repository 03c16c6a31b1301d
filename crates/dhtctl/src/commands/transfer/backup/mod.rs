//! `backup`: copies all keys as they were at one instant, once or continuously.
//!
//! A single, unencrypted backup into a directory consists of JSON [`files`]. Every other backup is an [`archive`].

mod files;
mod partition_files;

use super::targets;
use crate::connection::admin::Admin;
use crate::connection::client_errors::to_failure;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::{output, waiting};
use archive::{Archiver, Reader, Target};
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
const READ_BACK_EVERY: Duration = Duration::from_secs(24 * 3600);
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
    /// How often all that the newest point needs is read back, to find and heal damage. That is also done at each start, unless you
    /// give `never`. [default: 1d]
    #[arg(long, value_name = "TIME", requires = "follow", value_parser = read_back_every)]
    read_back_every: Option<ReadBackEvery>,
    /// Encrypt it with the key in this file. Without the key, nothing can be restored.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Only tell the cluster that no archiver (--follow) writes to this target any more, so that dhtctl status doesn't complain.
    /// After that, an archiver may begin anew in a target that has lost its points, or continue an archive after all addresses of the
    /// cluster have changed.
    #[arg(long, conflicts_with_all = ["follow", "key_file"])]
    forget: bool,
    #[command(flatten)]
    cluster: ClusterFlags,
}

/// `None`: never.
#[derive(Clone, Copy, Debug)]
struct ReadBackEvery(Option<Duration>);

fn read_back_every(text: &str) -> Result<ReadBackEvery, String> {
    if text == "never" {
        Ok(ReadBackEvery(None))
    } else {
        keep(text).map(Some).map(ReadBackEvery).map_err(|why| format!("{why}, or write never"))
    }
}

fn keep(text: &str) -> Result<Duration, String> {
    let time = daemon::settings::duration(text)?;
    if (1..1 << 32).contains(&time.as_secs()) { Ok(time) } else { Err("choose 1s to 136y".to_owned()) }
}

fn every(text: &str) -> Result<Duration, String> {
    let time = daemon::settings::duration(text)?;
    if (Duration::from_millis(100)..=EVERY_MAX).contains(&time) {
        Ok(time)
    } else {
        Err("choose 100ms to 30s".to_owned())
    }
}

async fn connect_archiver(leaders: Leaders, timeout: Duration, target: Target) -> Result<Archiver, Failure> {
    let client = Client::connect_through(leaders, Options { timeout }).await.map_err(to_failure)?;
    Ok(Archiver {
        store: Store::from(client),
        target,
        setup: |store| read_setup(store).boxed_local(),
        keep: None,
        keep_by_default: KEEP,
        every: EVERY,
        read_back_every: Some(READ_BACK_EVERY),
        progress: Default::default(),
    })
}

async fn read_setup(store: Store) -> Result<String, archive::Error> {
    let setup = Setup::of_cluster(&store).await?;
    Ok(setup.text())
}

/// Runs an archiver for the playground, until `stop` resolves.
pub(crate) async fn follow_into(
    leaders: Leaders,
    directory: &Path,
    stop: impl Future<Output = ()>,
) -> Result<(), Failure> {
    let target = targets::open(directory, None)?;
    let archiver = connect_archiver(leaders, TIMEOUT, target).await?;
    archiver.follow(stop).await.map_err(|error| targets::failure(archiver.target.name(), error))
}

pub(crate) async fn run(globals: &GlobalFlags, flags: BackupFlags) -> Result<Exit, Failure> {
    if flags.forget {
        return forget(globals, &flags).await;
    }
    let target = targets::open(&flags.target, flags.key_file.as_deref())?;
    if !flags.follow && !target.is_encrypted() && target.directory().is_some() {
        return files::run(globals, flags.target, flags.cluster).await;
    }
    let leaders = globals.leaders(&flags.cluster)?;
    let mut archiver = loop {
        match connect_archiver(leaders.clone(), globals.timeout, target.clone()).await {
            Err(Failure { exit: Exit::Unavailable, message }) if flags.follow => {
                output::note(&format!("waiting for the cluster: {message}"));
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            connected => break connected?,
        }
    };
    if !flags.follow {
        return write_one_point(globals, &archiver).await;
    }
    archiver.keep = flags.keep;
    archiver.every = flags.every.unwrap_or(EVERY);
    if let Some(ReadBackEvery(every)) = flags.read_back_every {
        archiver.read_back_every = every;
    }
    follow_until_signal(&archiver).await
}

async fn write_one_point(globals: &GlobalFlags, archiver: &Archiver) -> Result<Exit, Failure> {
    let name = archiver.target.name();
    let failed = |error| targets::failure(name, error);
    let time_ms = archiver.once().await.map_err(failed)?;
    let time = archive::time_text(time_ms);
    let partitions = archiver.store.partitions().get();
    let reader = Reader::open(archiver.target.clone()).await.map_err(failed)?;
    let (_, bytes) = reader.size();
    output::print(
        globals.output,
        || format!("backed up {partitions} partitions to {name}, {}, as of {time}", output::bytes(bytes)),
        || json!({ "directory": name, "partitions": partitions, "bytes": bytes, "time": time }),
        || vec![bytes.to_string()],
    )
}

/// The first signal makes the archiver write a last point. A second signal ends it at once.
async fn follow_until_signal(archiver: &Archiver) -> Result<Exit, Failure> {
    let name = archiver.target.name();
    waiting::end();
    if std::env::var_os("RUST_LOG").is_none() {
        daemon::logging::init(Some("warn,archive=info"), daemon::logging::LogFormat::Text)?;
    }
    let cannot_catch =
        |error| Failure::unavailable(format!("can't catch signals: {error}; check the limits of your account"));
    let (stop, stopped) = tokio::sync::oneshot::channel();
    let signals = async {
        daemon::shutdown::requested(false).await.map_err(cannot_catch)?;
        // This fails only if the archiver has ended already.
        let _ = stop.send(());
        daemon::shutdown::requested(false).await.map_err(cannot_catch)?;
        Err(Failure::unavailable(format!(
            "{name}: the archiver was stopped again before its last point, so the backup may lack the latest writes"
        )))
    };
    let first_signal = async {
        let _ = stopped.await;
    };
    tokio::select! {
        outcome = signals => outcome,
        outcome = archiver.follow(first_signal) => {
            outcome.map_err(|error| targets::failure(name, error))?;
            Ok(Exit::Done)
        }
    }
}

async fn forget(globals: &GlobalFlags, flags: &BackupFlags) -> Result<Exit, Failure> {
    let tasks = Admin::new(globals, &flags.cluster)?.status().await?.tasks;
    // The directory may be on another machine, where its path resolves differently. So the name also counts as it was typed.
    let typed_name = flags.target.display().to_string();
    let name = Target::name_of(&flags.target);
    let is_meant = |task: &&Task| task.kind == Task::BACKUP && (task.name == typed_name || task.name == name);
    let Some(task) = tasks.iter().find(is_meant) else {
        let why = format!("the cluster knows no backup {name}; dhtctl status lists them");
        return Err(Failure::new(Exit::NotFound, why));
    };
    let reporter = Reporter::new(globals.leaders(&flags.cluster)?, Task::BACKUP, "");
    reporter.leave(archive::forgetting(&tasks, &task.name)).await.map_err(to_failure)?;
    let text =
        format!("the cluster has forgotten {}; its objects stay, and a running archiver announces it again", task.name);
    output::print(globals.output, || text, || json!({ "forgotten": task.name }), Vec::new)
}
