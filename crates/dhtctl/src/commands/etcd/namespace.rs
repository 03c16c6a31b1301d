//! `namespace …`: the etcds that a cluster hosts.

use crate::connection::client_errors::namespace_failure as failure;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, Format, counted, print};
use clap::{Args, Subcommand};
use client::Reporter;
use daemon::{Exit, Failure, input};
use etcd_front::{Name, Namespaces, Settings, Source, Summary};
use serde_json::{Value, json};
use std::path::PathBuf;
use tls::CertificateFiles;
use types::health::Task;

#[derive(Clone, Debug, Subcommand)]
#[command(rename_all = "kebab-case")]
pub(crate) enum NamespaceAction {
    /// Create an empty namespace.
    Create(SettingsFlags),
    /// List the namespaces, and how full they are.
    List(ClusterFlags),
    /// Change a namespace's quota, or how much history it keeps.
    Set(SettingsFlags),
    /// Create a namespace with the keys and leases of a running etcd.
    Copy(Box<CopyFlags>),
    /// Delete a namespace with all its keys.
    Remove(RemoveFlags),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct SettingsFlags {
    /// The namespace.
    name: Name,
    /// How much memory its keys and their history may take in each front. A new namespace has 1GiB.
    #[arg(long, value_name = "SIZE", value_parser = quota)]
    quota: Option<u64>,
    /// Compact all history but this many revisions. A new namespace has 0, which leaves that to its clients.
    #[arg(long, value_name = "N")]
    keep_revisions: Option<u64>,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct CopyFlags {
    #[command(flatten)]
    settings: SettingsFlags,
    /// The etcd to copy. Stop its clients first: later changes are not copied.
    #[arg(long, value_name = "URL")]
    from: String,
    /// The authority of its certificate.
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// A client certificate that it accepts.
    #[arg(long, value_name = "FILE", requires_all = ["key", "cacert"])]
    cert: Option<PathBuf>,
    /// The private key of --cert.
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// One of its users who may read all keys.
    #[arg(long, value_name = "NAME", requires = "password_file")]
    user: Option<String>,
    /// A file with that user's password, or - for standard input.
    #[arg(long, value_name = "FILE", requires = "user")]
    password_file: Option<PathBuf>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct RemoveFlags {
    /// The namespace.
    name: Name,
    /// Confirm that its keys are to be deleted for good.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    cluster: ClusterFlags,
}

/// In etcd, a quota of 0 means the default. Here it would refuse every write.
fn quota(text: &str) -> Result<u64, String> {
    let bytes = daemon::settings::size_bytes(text)?;
    if bytes >= 1024 {
        Ok(bytes)
    } else {
        Err("a quota is at least 1KiB; write it with its unit, as in 512MiB".to_owned())
    }
}

impl SettingsFlags {
    fn over(&self, settings: Settings) -> Settings {
        Settings {
            quota_bytes: self.quota.unwrap_or(settings.quota_bytes),
            keep_revisions: self.keep_revisions.unwrap_or(settings.keep_revisions),
        }
    }
}

impl NamespaceAction {
    /// The change for the audit log, and where that is.
    fn change(&self) -> Option<(String, &ClusterFlags)> {
        let (verb, SettingsFlags { name, quota, keep_revisions, cluster }) = match self {
            NamespaceAction::Create(flags) => ("create", flags),
            NamespaceAction::Set(flags) => ("set", flags),
            NamespaceAction::Copy(flags) => ("copy", &flags.settings),
            NamespaceAction::Remove(flags) => {
                return Some((format!("remove namespace {}", flags.name), &flags.cluster));
            }
            NamespaceAction::List(_) => return None,
        };
        let quota = quota.map(|bytes| format!(", quota {bytes} bytes")).unwrap_or_default();
        let kept = keep_revisions.map(|count| format!(", keep-revisions {count}")).unwrap_or_default();
        Some((format!("{verb} namespace {name}{quota}{kept}"), cluster))
    }
}

pub(crate) async fn run(globals: &GlobalFlags, action: NamespaceAction) -> Result<Exit, Failure> {
    let outcome = carry_out(globals, action.clone()).await;
    let failure = outcome.as_ref().err();
    // The storage nodes log denials themselves, and the other failures come before any change.
    let is_worth_a_line = failure.is_none_or(|it| matches!(it.exit, Exit::NotFound | Exit::Unknown));
    if let Some((change, cluster)) = action.change().filter(|_| is_worth_a_line)
        && let Err(error) = globals.leaders(cluster)?.audit_command(&change, failure.map(|it| &it.message[..])).await
    {
        output::note(&format!("warning: this is missing in the audit log: {error}"));
    }
    outcome
}

async fn carry_out(globals: &GlobalFlags, action: NamespaceAction) -> Result<Exit, Failure> {
    let connect = async |cluster: &ClusterFlags| globals.connect(cluster).await.map(Namespaces::new);
    match action {
        NamespaceAction::Create(flags) => {
            let created = connect(&flags.cluster).await?.create(&flags.name, flags.over(Settings::default())).await;
            let text = format!("created {0}; serve it with: dhtctl etcd --namespace {0}", flags.name);
            show(globals.output, &created.map_err(failure)?, text)
        }
        NamespaceAction::Set(SettingsFlags { quota: None, keep_revisions: None, .. }) => {
            Err(Failure::usage("nothing to change; give --quota or --keep-revisions"))
        }
        NamespaceAction::Set(flags) => {
            let changed = connect(&flags.cluster).await?.configure(&flags.name, |settings| flags.over(settings)).await;
            let changed = changed.map_err(failure)?;
            show(globals.output, &changed, table(std::slice::from_ref(&changed)))
        }
        NamespaceAction::List(cluster) => {
            let (mut all, mut unreadable) = (Vec::new(), Vec::new());
            for listed in connect(&cluster).await?.list().await.map_err(failure)? {
                unreadable.extend(listed.map(|summary| all.push(summary)).err().map(failure));
            }
            let is_empty = all.is_empty() && unreadable.is_empty();
            let printed = print(
                globals.output,
                || if is_empty { "there are no namespaces".to_owned() } else { table(&all) },
                || json!({ "namespaces": all.iter().map(as_json).collect::<Vec<_>>() }),
                || all.iter().map(|summary| summary.name.to_string()).collect(),
            );
            let last = unreadable.pop();
            unreadable.iter().for_each(|other| output::note(&other.message));
            last.map_or(printed, Err)
        }
        NamespaceAction::Copy(flags) => copy(globals.output, &connect(&flags.settings.cluster).await?, *flags).await,
        NamespaceAction::Remove(RemoveFlags { name, yes: false, .. }) => {
            Err(Failure::usage(format!("this deletes all keys of {name} for good; add --yes to confirm")))
        }
        NamespaceAction::Remove(RemoveFlags { name, cluster, .. }) => {
            let removed = connect(&cluster).await?.remove(&name).await;
            if matches!(removed, Ok(()) | Err(etcd_front::Error::Missing(_))) {
                // Viewleaders of an earlier version refuse it, but they don't miss the namespace's fronts either.
                let task = Task::new(Task::NAMESPACE, name.to_string()).done();
                let _refused = Reporter::new(globals.leaders(&cluster)?, "", "").leave(vec![task]).await;
            }
            removed.map_err(failure)?;
            print(globals.output, || format!("removed {name}"), || json!({ "removed": name.to_string() }), Vec::new)
        }
    }
}

async fn copy(format: Format, namespaces: &Namespaces, flags: CopyFlags) -> Result<Exit, Failure> {
    let password = flags.password_file.map(|path| {
        let text = input::read_text(&path, daemon::settings::TOKEN_FILE_BYTES_MAX);
        let text =
            text.map_err(|error| Failure::usage(format!("cannot read the password in {}: {error}", path.display())))?;
        Ok::<_, Failure>(text.trim_end_matches(['\r', '\n']).to_owned())
    });
    let tls = CertificateFiles { own: flags.cert.zip(flags.key), authority: flags.cacert };
    let source = Source { url: flags.from, tls, user: flags.user.zip(password.transpose()?) };
    let name = &flags.settings.name;
    let copied =
        etcd_front::copy(&source, namespaces, name, |settings| flags.settings.over(settings)).await.map_err(failure)?;
    if copied.revisions_missed > 0 {
        let missed = counted(copied.revisions_missed as usize, "revision");
        output::note(&format!(
            "the copy lacks {missed} that {} has made meanwhile; stop its clients first",
            source.url
        ));
    }
    let (keys, leases) = (counted(copied.keys as usize, "key"), counted(copied.leases, "lease"));
    print(
        format,
        || format!("copied {keys} and {leases} into {name}, which continues at revision {}", copied.revision),
        || json!({ "keys": copied.keys, "leases": copied.leases, "revision": copied.revision, "revisions_missed": copied.revisions_missed }),
        || vec![copied.keys.to_string()],
    )
}

fn show(format: Format, summary: &Summary, text: String) -> Result<Exit, Failure> {
    print(format, || text, || as_json(summary), || vec![summary.name.to_string()])
}

fn as_json(summary: &Summary) -> Value {
    json!({
        "name": summary.name.to_string(),
        "revision": summary.revision,
        "used_bytes": summary.used_bytes,
        "quota_bytes": summary.settings.quota_bytes,
        "keep_revisions": summary.settings.keep_revisions,
    })
}

fn table(all: &[Summary]) -> String {
    let row = |Summary { name, revision, used_bytes, settings }: &Summary| {
        let full = if *used_bytes >= settings.quota_bytes { " (full)" } else { "" };
        let history = match settings.keep_revisions {
            0 => "until clients compact".to_owned(),
            count => counted(count as usize, "revision"),
        };
        vec![
            name.to_string(),
            revision.to_string(),
            output::bytes(*used_bytes) + full,
            output::bytes(settings.quota_bytes),
            history,
        ]
    };
    output::table(&["namespace", "revision", "used", "quota", "history"], &all.iter().map(row).collect::<Vec<_>>())
}
