//! `restore`: brings back a whole backup into a new cluster, or a part of it into a running one. The crate [`restore`] has the rules.

mod inspection;
mod rerun;

use super::terminal_operator::{TerminalOperator, describe};
use super::{moments, targets};
use crate::connection::client_errors::to_failure;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, Format, counted};
use archive::time_text;
use clap::{ArgGroup, Args};
use client::Reporter;
use daemon::{Exit, Failure};
use etcd_front::{Name, Recipient, Summary};
use restore::{Backup, Changes, Error, Restore, RestoredCluster, RestoredNamespace};
use serde_json::{Value, json};
use std::path::PathBuf;
use types::health::Task;

/// The JSON names all namespaces.
const NAMED_MAX: usize = 20;

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("mode"))]
#[command(
    after_help = "With --prefix or --namespace, the cluster may be in use. The command shows what would change, and asks.\n\n\
    Otherwise the cluster must have no keys, so that nothing is overwritten. It may have another number of nodes and partitions than \
    the old one. Don't let clients in before the command has ended. The users come last. From then on, commands need a token of the old cluster, or your certificate.\n\n\
    A key with a TTL gets the time that it had left. Keys that depended on a lease are left out, because it has ended. \
    Versions, revisions and fencing tokens never go back.\n\n\
    The command first reads all that it needs, and keeps most of it in TMPDIR. If it fails later, its error has the command that \
    finishes the work."
)]
pub(crate) struct RestoreFlags {
    /// Where dhtctl backup has put it: a directory, or s3://BUCKET/PREFIX.
    #[arg(required_unless_present = "give_up")]
    backup: Option<PathBuf>,
    /// Restore the last point up to this time: 2026-03-01T14:02:00Z, 14:02, '14:02 UTC', '10m ago', or Unix time. [default: the newest]
    #[arg(long, value_name = "TIME", value_parser = moments::parse, conflicts_with_all = ["list", "check"])]
    at: Option<u64>,
    /// Fail unless a point has exactly the time of --at.
    #[arg(long, requires = "at")]
    exact: bool,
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
    /// Go on although the namespace has another tenant now, who will then read the old one's data.
    #[arg(long, requires = "namespace", conflicts_with_all = ["prefix", "list", "check", "keys_only"])]
    give_to_another_tenant: bool,
    /// Go on although anyone could then read keys that needed a token, a certificate or a login.
    #[arg(long, conflicts_with_all = ["list", "check", "give_up"])]
    allow_anyone: bool,
    /// Don't ask.
    #[arg(long)]
    yes: bool,
    /// Only show what would change.
    #[arg(long, conflicts_with_all = ["list", "check", "give_up"])]
    dry_run: bool,
    /// The key that the backup is encrypted with.
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Only list the times that can be restored.
    #[arg(long, group = "mode")]
    list: bool,
    /// Only check that the backup is complete and undamaged. This reads all of it.
    #[arg(long, group = "mode")]
    check: bool,
    /// Leave out the users and the settings. In an open cluster, anyone can then read the keys.
    #[arg(long, group = "mode")]
    keys_only: bool,
    /// Accept that an interrupted restore stays incomplete, so that dhtctl status no longer names it.
    #[arg(long, group = "mode", conflicts_with_all = ["backup", "at"])]
    give_up: bool,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub(crate) async fn run(globals: &GlobalFlags, flags: RestoreFlags) -> Result<Exit, Failure> {
    let Some(path) = &flags.backup else { return give_up(globals, &flags.cluster).await };
    if flags.new_name.is_some() && flags.new_name == flags.namespace {
        return Err(Failure::usage("--as needs another name; to rewind the namespace in place, leave it out"));
    }
    let target = targets::open(path, flags.key_file.as_deref())?;
    let backup = Backup::open(target).await.map_err(failure)?;
    if flags.list {
        return inspection::list(globals.output, &backup).await;
    }
    if flags.check {
        return inspection::check(globals.output, &backup).await;
    }
    let operator = TerminalOperator { is_confirmed: flags.yes, is_dry_run: flags.dry_run, ..Default::default() };
    let source = match flags.at {
        Some(time_ms) if flags.exact => Box::pin(backup.exactly(time_ms, &operator)).await,
        at => backup.at(at, &operator).await,
    };
    let source = source.map_err(failure)?;
    // A backup in files has only one point. So its time is shown only if the operator has asked for a time.
    let was_chosen = flags.at.is_some() || source.point_ms().is_some();
    if was_chosen && let Some(time_ms) = source.time_ms() {
        output::note(&format!("the point is {}", time_text(time_ms)));
    }
    let client = globals.connect(&flags.cluster).await?;
    let restore =
        Restore { store: client.into(), source: &source, operator: &operator, allows_anyone: flags.allow_anyone };
    let point = source.time_ms().map(time_text);
    let outcome = carry_out(globals.output, &flags, &restore, point.as_deref()).await;
    // In a dry run, the operator declines the plan, and so ends the restore before it changes anything.
    match operator.declined.get() {
        Some((changes, plan)) => print_dry_run(globals.output, plan, changes_json(changes, point.as_deref())),
        None => outcome,
    }
}

async fn carry_out(
    format: Format,
    flags: &RestoreFlags,
    restore: &Restore<'_>,
    point: Option<&str>,
) -> Result<Exit, Failure> {
    match (&flags.prefix, &flags.namespace) {
        (Some(prefix), _) => {
            let changes = Box::pin(restore.prefix(prefix, flags.delete)).await.map_err(failure)?;
            if changes.keys_at_point() == 0 && !flags.delete {
                let why = format!("at that time, no key began with {prefix:?}; check --prefix and --at");
                return Err(Failure::new(Exit::NotFound, why));
            }
            if flags.dry_run {
                let plan = format!("nothing would change in the prefix {prefix:?}:\n{}", describe(&changes));
                return print_dry_run(format, &plan, changes_json(&changes, point));
            }
            print_prefix(format, prefix, &changes, point)
        }
        (None, Some(name)) => {
            let target = flags.new_name.as_ref().unwrap_or(name);
            let recipient = if flags.give_to_another_tenant { Recipient::AnyTenant } else { Recipient::Owner };
            let restored = Box::pin(restore.namespace(name, target, recipient)).await.map_err(failure)?;
            print_namespace(format, target, &restored, point)
        }
        (None, None) if flags.dry_run => {
            let RestoredCluster { keys, namespaces, of_leases, .. } =
                Box::pin(restore.rehearse_whole(flags.keys_only)).await.map_err(failure)?;
            let restored = contents(keys, &namespaces);
            let left_out = counted(of_leases as usize, "key");
            let plan = format!("this would restore {restored}, and leave out {left_out} that depended on leases");
            print_dry_run(
                format,
                &plan,
                json!({ "restored": keys, "namespaces": names(&namespaces), "left_out": of_leases, "point": point }),
            )
        }
        (None, None) => {
            let restored = Box::pin(restore.whole(flags.keys_only)).await.map_err(failure)?;
            print_cluster(format, &restored, point)
        }
    }
}

/// `fields` is the JSON that the real restore would print.
fn print_dry_run(format: Format, plan: &str, mut fields: Value) -> Result<Exit, Failure> {
    let restored = fields["restored"].to_string();
    fields["dry_run"] = true.into();
    output::print(format, || format!("{plan}\nnothing was changed"), || fields, || vec![restored])
}

fn failure(error: Error) -> Failure {
    let point_ms = match error {
        Error::Unfinished { point_ms, .. } => point_ms,
        Error::OtherPointUnfinished { point_ms } => Some(point_ms),
        error => return targets::restore_failure(error),
    };
    let Failure { exit, message } = targets::restore_failure(error);
    Failure::new(exit, format!("{message}; to finish it, run: {}", rerun::command(point_ms)))
}

/// Lets the cluster forget an unfinished restore.
async fn give_up(globals: &GlobalFlags, cluster: &ClusterFlags) -> Result<Exit, Failure> {
    let reporter = Reporter::new(globals.leaders(cluster)?, Task::RESTORE, "");
    reporter.leave(vec![Task::new(Task::RESTORE, "").done()]).await.map_err(to_failure)?;
    output::print(globals.output, || "no restore is unfinished now".to_owned(), || json!({}), Vec::new)
}

fn changes_json(changes: &Changes, point: Option<&str>) -> Value {
    json!({
        "point": point, "restored": changes.restored(), "deleted": changes.deleted.count, "kept": changes.kept.count,
        "left_out": changes.of_leases.count, "unchanged": changes.unchanged,
    })
}

fn print_prefix(format: Format, prefix: &str, changes: &Changes, point: Option<&str>) -> Result<Exit, Failure> {
    if changes.is_empty() {
        output::note(&format!("nothing would change in the prefix {prefix:?}:\n{}", describe(changes)));
    }
    output::print(
        format,
        || format!("restored {}, and deleted {}", counted(changes.restored(), "key"), changes.deleted.count),
        || changes_json(changes, point),
        || vec![changes.restored().to_string()],
    )
}

fn print_namespace(
    format: Format,
    name: &Name,
    restored: &RestoredNamespace,
    point: Option<&str>,
) -> Result<Exit, Failure> {
    let RestoredNamespace { changes, keys, revision } = restored;
    let mut fields = changes_json(changes, point);
    fields["namespace"] = name.to_string().into();
    fields["revision"] = (*revision).into();
    let text = format!("{name} has {} now, and continues at revision {revision}", counted(*keys, "key"));
    output::print(format, || text, || fields, || vec![keys.to_string()])
}

fn names(namespaces: &[Summary]) -> Vec<String> {
    namespaces.iter().map(|namespace| namespace.name.to_string()).collect()
}

/// `3 keys and 2 etcd namespaces with 1.5 MiB (lab, shop)`.
fn contents(keys: u64, namespaces: &[Summary]) -> String {
    let keys = counted(keys as usize, "key");
    if namespaces.is_empty() {
        return keys;
    }
    let mut named = names(&namespaces[..namespaces.len().min(NAMED_MAX)]);
    if namespaces.len() > NAMED_MAX {
        named.push("…".to_owned());
    }
    let bytes = output::bytes(namespaces.iter().map(|namespace| namespace.used_bytes).sum());
    format!("{keys} and {} with {bytes} ({})", counted(namespaces.len(), "etcd namespace"), named.join(", "))
}

fn print_cluster(format: Format, restored: &RestoredCluster, point: Option<&str>) -> Result<Exit, Failure> {
    let RestoredCluster { keys, namespaces, of_leases, users, about_tokens } = restored;
    if *of_leases > 0 {
        output::note(&format!("left out {} that depended on leases", counted(*of_leases as usize, "key")));
    }
    let and_users = if *users == 0 { String::new() } else { format!(" and {}{about_tokens}", counted(*users, "user")) };
    output::print(
        format,
        || format!("restored {}{and_users}", contents(*keys, namespaces)),
        || json!({ "restored": keys, "namespaces": names(namespaces), "left_out": of_leases, "users": users, "point": point }),
        || vec![keys.to_string()],
    )
}
