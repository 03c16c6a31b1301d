//! `restore`: brings back a [`whole`] backup into a new cluster, or a [`part`] of it into a running one.

mod files;
mod inspection;
mod journal;
mod part;
mod source;
mod whole;

use super::moments;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output;
use clap::{ArgGroup, Args};
use daemon::{Exit, Failure};
use etcd_front::Name;
use part::Part;
use serde_json::json;
use source::Backup;
use std::path::PathBuf;

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("mode"))]
#[command(
    after_help = "With --prefix or --namespace, the cluster may be in use. The command shows what would change, and asks.\n\n\
    Otherwise the cluster must have no keys, so that nothing is overwritten. It may have another number of nodes and partitions than \
    the old one. Don't let clients in before the command has ended. If it is interrupted, run it again with the same backup and time. \
    The users come last. From then on, commands need a token of the old cluster, or your certificate.\n\n\
    A key with a TTL gets the time that it had left. Keys that depended on a lease are left out, because it has ended. \
    Versions, revisions and fencing tokens never go back."
)]
pub(crate) struct RestoreFlags {
    /// Where dhtctl backup has put it: a directory, or s3://BUCKET/PREFIX.
    #[arg(required_unless_present = "give_up")]
    backup: Option<PathBuf>,
    /// Restore the last point up to this time: 2026-03-01T14:02:00Z, a local time such as 14:02, or '10m ago'. [default: the last]
    #[arg(long, value_name = "TIME", value_parser = moments::parse, conflicts_with_all = ["list", "check"])]
    at: Option<u64>,
    /// Restore only the keys with this prefix.
    #[arg(long, group = "mode")]
    prefix: Option<String>,
    /// Also delete the keys with the prefix that were created later.
    #[arg(long, requires = "prefix", conflicts_with_all = ["namespace", "list", "check", "keys_only"])]
    delete: bool,
    /// Rewind only this etcd namespace. It keeps its settings and its credentials.
    #[arg(long, value_name = "NAME", group = "mode")]
    namespace: Option<Name>,
    /// Leave the namespace as it is, and open its old state under this new name.
    #[arg(long = "as", value_name = "NAME", requires = "namespace", conflicts_with_all = ["prefix", "list", "check", "keys_only"])]
    new_name: Option<Name>,
    /// Don't ask.
    #[arg(long)]
    yes: bool,
    /// The key that the backup is encrypted with.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Only list the times that can be restored.
    #[arg(long, group = "mode")]
    list: bool,
    /// Only check that the backup is complete and undamaged. This reads all of it.
    #[arg(long, group = "mode")]
    check: bool,
    /// Leave out the users and the settings.
    #[arg(long, group = "mode")]
    keys_only: bool,
    /// Accept that an interrupted restore stays incomplete, so that dhtctl status no longer names it.
    #[arg(long, group = "mode", conflicts_with_all = ["backup", "at"])]
    give_up: bool,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub(crate) async fn run(globals: &GlobalFlags, flags: RestoreFlags) -> Result<Exit, Failure> {
    let Some(path) = &flags.backup else {
        journal::give_up(globals.leaders(&flags.cluster)?).await?;
        return output::print(globals.output, || "no restore is unfinished now".to_owned(), || json!({}), Vec::new);
    };
    if flags.new_name.is_some() && flags.new_name == flags.namespace {
        return Err(Failure::usage("--as needs another name; to rewind the namespace in place, leave it out"));
    }
    let backup = Backup::open(path, flags.key_file.as_deref()).await?;
    if flags.list {
        return inspection::list(globals.output, &backup).await;
    } else if flags.check {
        return inspection::check(globals.output, &backup).await;
    }
    // A single backup in files has nothing to choose from.
    let has_choice = flags.at.is_some() || matches!(backup, Backup::Archive(..));
    let source = backup.at(flags.at).await?;
    if let Some(time_ms) = source.time_ms.filter(|_| has_choice) {
        output::note(&format!("the point is {}", moments::text(time_ms)));
    }
    let part = Part { globals, cluster: &flags.cluster, source: &source, is_confirmed: flags.yes };
    match (&flags.prefix, &flags.namespace) {
        (Some(prefix), _) => Box::pin(part.prefix(prefix, flags.delete)).await,
        (_, Some(name)) => Box::pin(part.namespace(name, flags.new_name.as_ref())).await,
        (None, None) => Box::pin(whole::run(globals, flags.cluster.clone(), &source, flags.keys_only)).await,
    }
}
