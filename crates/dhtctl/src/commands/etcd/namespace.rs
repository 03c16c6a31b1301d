//! `namespace …`: the etcds that a cluster hosts.

use super::credentials::{self, CredentialsFlags};
use crate::connection::client_errors::{namespace_failure as failure, to_failure};
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, Format, counted, print};
use clap::{Args, Subcommand};
use client::{Client, Reporter};
use daemon::{Exit, Failure, input};
use etcd_front::{Contents, Copied, LaterWrites, Name, Namespaces, Recipient, Settings, Source, Summary};
use restore::PublicKeys;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tls::CertificateFiles;
use types::health::Task;

#[derive(Clone, Debug, Subcommand)]
#[command(rename_all = "kebab-case")]
pub(crate) enum NamespaceAction {
    /// Create an empty namespace.
    Create(SettingsFlags),
    /// List the namespaces, and how full they are.
    #[command(alias = "ls")]
    List(ClusterFlags),
    /// Show one namespace, with its credentials.
    #[command(aliases = ["get", "describe"])]
    Show(ShowFlags),
    /// Change a namespace's limits, or how much history it keeps.
    Set(SettingsFlags),
    /// Issue, list or revoke the certificates of a tenant.
    Credentials(CredentialsFlags),
    /// Create a namespace with the keys and leases of a running etcd, or from its snapshot.
    Copy(Box<CopyFlags>),
    /// Delete a namespace with all its keys.
    #[command(visible_alias = "delete", alias = "rm")]
    Remove(RemoveFlags),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct ShowFlags {
    /// The namespace.
    name: Name,
    #[command(flatten)]
    cluster: ClusterFlags,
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
    /// Compact the history that is older than this. 0 leaves that to its clients. Its first credentials set 1h.
    #[arg(long, value_name = "TIME", value_parser = seconds)]
    keep_for: Option<u64>,
    /// Each front delays and then refuses its calls beyond this rate. A new namespace has 0, which means no limit.
    #[arg(long, value_name = "N")]
    requests_per_second: Option<u64>,
    /// The same for the size of its requests, answers and events.
    #[arg(long, value_name = "SIZE", value_parser = daemon::settings::size_bytes)]
    bytes_per_second: Option<u64>,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct CopyFlags {
    #[command(flatten)]
    settings: SettingsFlags,
    /// The etcd to copy. Stop its clients first. Or a file from `etcdctl snapshot save`, which also
    /// has the history, the users and the roles.
    #[arg(long, value_name = "URL|FILE")]
    from: String,
    /// Read a file that has no hash, such as a stopped member's own snap/db.
    #[arg(long)]
    skip_hash_check: bool,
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
    /// Copy an etcd that needs --user or --cert, although anyone could read the copy.
    #[arg(long)]
    allow_anyone: bool,
    /// Copy an etcd that is still written to. The copy lacks the later writes.
    #[arg(long)]
    allow_incomplete: bool,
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

fn seconds(text: &str) -> Result<u64, String> {
    let time = daemon::settings::duration(text)?;
    Ok(time.as_secs().saturating_add((time.subsec_nanos() > 0).into()))
}

impl SettingsFlags {
    /// Those that are given, for the audit log.
    fn text(&self) -> String {
        let all = [
            ("quota", self.quota, " bytes"),
            ("keep-revisions", self.keep_revisions, ""),
            ("keep-for", self.keep_for, " s"),
            ("requests-per-second", self.requests_per_second, ""),
            ("bytes-per-second", self.bytes_per_second, ""),
        ];
        all.into_iter().filter_map(|(flag, value, unit)| Some(format!(", {flag} {}{unit}", value?))).collect()
    }

    fn over(&self, settings: Settings) -> Settings {
        Settings {
            quota_bytes: self.quota.unwrap_or(settings.quota_bytes),
            keep_revisions: self.keep_revisions.unwrap_or(settings.keep_revisions),
            keep_for_s: self.keep_for.or(settings.keep_for_s),
            requests_per_second: self.requests_per_second.unwrap_or(settings.requests_per_second),
            bytes_per_second: self.bytes_per_second.unwrap_or(settings.bytes_per_second),
        }
    }
}

impl NamespaceAction {
    /// The change for the audit log, and where that is.
    fn change(&self) -> Option<(String, &ClusterFlags)> {
        let (verb, flags) = match self {
            NamespaceAction::Create(flags) => ("create", flags),
            NamespaceAction::Set(flags) => ("set", flags),
            NamespaceAction::Copy(flags) => ("copy", &flags.settings),
            NamespaceAction::Remove(flags) => {
                return Some((format!("remove namespace {}", flags.name), &flags.cluster));
            }
            NamespaceAction::Credentials(flags) => return Some((flags.change()?, &flags.cluster)),
            NamespaceAction::List(_) | NamespaceAction::Show(_) => return None,
        };
        Some((format!("{verb} namespace {}{}", flags.name, flags.text()), &flags.cluster))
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
            let text = format!(
                "created {0}; let a tenant in with: dhtctl namespace credentials {0} DIRECTORY\nor serve it with: dhtctl etcd --namespace {0}",
                flags.name
            );
            show(globals.output, &created.map_err(failure)?, text)
        }
        NamespaceAction::Credentials(flags) => credentials::run(globals, &connect(&flags.cluster).await?, &flags).await,
        NamespaceAction::Set(flags) if flags.text().is_empty() => {
            Err(Failure::usage("nothing to change; give --quota, --keep-for or another setting"))
        }
        NamespaceAction::Set(flags) => {
            let changed = connect(&flags.cluster).await?.configure(&flags.name, |settings| flags.over(settings)).await;
            let changed = changed.map_err(failure)?;
            show(globals.output, &changed, table(std::slice::from_ref(&changed)))
        }
        NamespaceAction::Show(flags) => {
            let summary = connect(&flags.cluster).await?.summary(&flags.name).await.map_err(failure)?;
            let (row, issued) = (table(std::slice::from_ref(&summary)), credentials::table(&summary));
            show(globals.output, &summary, format!("{row}\n\n{issued}"))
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
        NamespaceAction::Copy(flags) => {
            copy(globals.output, globals.connect(&flags.settings.cluster).await?, *flags).await
        }
        NamespaceAction::Remove(RemoveFlags { name, yes: false, .. }) => {
            Err(Failure::usage(format!("this deletes all keys of {name} for good; add --yes to confirm")))
        }
        NamespaceAction::Remove(RemoveFlags { name, cluster, .. }) => {
            let removed = connect(&cluster).await?.remove(&name).await;
            if matches!(removed, Ok(()) | Err(etcd_front::Error::Missing(_))) {
                // The namespace is gone even if this report fails. Repeating the command sends it again.
                let task = Task::new(Task::NAMESPACE, name.to_string()).done();
                let _refused = Reporter::new(globals.leaders(&cluster)?, "", "").leave(vec![task]).await;
            }
            removed.map_err(failure)?;
            print(globals.output, || format!("removed {name}"), || json!({ "removed": name.to_string() }), Vec::new)
        }
    }
}

async fn copy(format: Format, client: Client, flags: CopyFlags) -> Result<Exit, Failure> {
    let namespaces = &Namespaces::new(client.clone());
    if !flags.from.contains(':') || Path::new(&flags.from).exists() {
        let (name, path) = (&flags.settings.name, Path::new(&flags.from));
        let settings = flags.settings.over(namespaces.settings_if_empty(name).await.map_err(failure)?);
        let contents = Contents::of_snapshot(path, settings.quota_bytes, flags.skip_hash_check)
            .map_err(|error| Failure::usage(error.to_string()))?;
        let (keys, leases) = (contents.keys().count() as u64, contents.leases());
        let revision = namespaces.fill(name, contents, settings, Recipient::Owner).await.map_err(failure)?.revision;
        return show_copy(format, name, Copied { keys, leases, revision, revisions_missed: 0 });
    }
    let name = &flags.settings.name;
    // P93 (nothing opens by itself). A running etcd doesn't give its passwords away, so the copy has no users.
    if (flags.user.is_some() || flags.cert.is_some())
        && !flags.allow_anyone
        && PublicKeys::of_cluster(&client.into()).await.map_err(to_failure)?.include(&name.prefix())
    {
        let why = "the etcd needs a login or a certificate, but anyone could read its copy; close this cluster with users first, \
                   copy a snapshot if the etcd has users, or add --allow-anyone";
        return Err(Failure::new(Exit::Denied, why));
    }
    let password = flags.password_file.map(|path| {
        let text = input::read_text(&path, input::client_settings::TOKEN_FILE_BYTES_MAX);
        let text =
            text.map_err(|error| Failure::usage(format!("cannot read the password in {}: {error}", path.display())))?;
        Ok::<_, Failure>(text.trim_end_matches(['\r', '\n']).to_owned())
    });
    let tls = CertificateFiles { own: flags.cert.zip(flags.key), authority: flags.cacert };
    let source = Source { url: flags.from, tls, user: flags.user.zip(password.transpose()?) };
    let later_writes = if flags.allow_incomplete { LaterWrites::LeaveOut } else { LaterWrites::Refuse };
    let copied = etcd_front::copy(&source, namespaces, name, later_writes, |settings| flags.settings.over(settings))
        .await
        .map_err(failure)?;
    if copied.revisions_missed > 0 {
        let missed = counted(copied.revisions_missed as usize, "revision");
        output::note(&format!("the copy lacks {missed} that {} has made meanwhile", source.url));
    }
    show_copy(format, name, copied)
}

fn show_copy(format: Format, name: &Name, copied: Copied) -> Result<Exit, Failure> {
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
        "keep_for_s": summary.settings.keep_for_s.unwrap_or(0),
        "requests_per_second": summary.settings.requests_per_second,
        "bytes_per_second": summary.settings.bytes_per_second,
        "credentials": summary.credentials.len(),
    })
}

fn table(all: &[Summary]) -> String {
    let row = |Summary { name, revision, used_bytes, settings, credentials }: &Summary| {
        let full = if *used_bytes >= settings.quota_bytes { " (full)" } else { "" };
        let those_set = |both: [(u64, String); 2], otherwise: &str| {
            let set: Vec<String> = both.into_iter().filter(|(value, _)| *value > 0).map(|(_, text)| text).collect();
            if set.is_empty() { otherwise.to_owned() } else { set.join(", ") }
        };
        let Settings {
            keep_revisions: count, keep_for_s, requests_per_second: requests, bytes_per_second: bytes, ..
        } = *settings;
        let age_s = keep_for_s.unwrap_or(0);
        let history =
            [(count, counted(count as usize, "revision")), (age_s, output::whole_seconds(Duration::from_secs(age_s)))];
        vec![
            name.to_string(),
            revision.to_string(),
            output::bytes(*used_bytes) + full,
            output::bytes(settings.quota_bytes),
            those_set(history, "until clients compact"),
            those_set([(requests, format!("{requests} requests/s")), (bytes, output::bytes(bytes) + "/s")], "none"),
            credentials.len().to_string(),
        ]
    };
    output::table(
        &["namespace", "revision", "used", "quota", "history", "rate limit", "credentials"],
        &all.iter().map(row).collect::<Vec<_>>(),
    )
}
