//! `namespace credentials`: the client certificates that open a namespace at the fronts' port for tenants.

use crate::connection::admin::Admin;
use crate::connection::client_errors::namespace_failure as failure;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, Format, print};
use clap::{ArgGroup, Args};
use daemon::{Exit, Failure};
use etcd_front::{Credential, Name, Namespaces};
use serde_json::{Value, json};
use std::fs::{DirBuilder, File};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

const VALID_MAX: Duration = Duration::from_secs(50 * 366 * 24 * 3600);
const USER_BYTES_MAX: usize = 64;

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("what").required(true))]
pub(crate) struct CredentialsFlags {
    /// The namespace.
    name: Name,
    /// Where to write ca.pem, client.pem and client.key.
    #[arg(group = "what")]
    directory: Option<PathBuf>,
    /// The certificate's common name. It is the user once the tenant has run `etcdctl auth enable`.
    #[arg(long, value_name = "NAME", default_value = "root", value_parser = user, conflicts_with_all = ["list", "revoke"])]
    user: String,
    /// How long the certificate is valid.
    #[arg(long, value_name = "TIME", default_value = "10y", value_parser = valid, conflicts_with_all = ["list", "revoke"])]
    valid: Duration,
    /// List the credentials that were not revoked.
    #[arg(long, group = "what")]
    list: bool,
    /// Revoke the credentials with this ID. Their connections end.
    #[arg(long, value_name = "ID", group = "what")]
    revoke: Option<String>,
    #[command(flatten)]
    pub(super) cluster: ClusterFlags,
}

fn user(text: &str) -> Result<String, String> {
    let is_name = (1..=USER_BYTES_MAX).contains(&text.len()) && !text.chars().any(char::is_control);
    if is_name { Ok(text.to_owned()) } else { Err(format!("a name is one line of 1 to {USER_BYTES_MAX} bytes")) }
}

fn valid(text: &str) -> Result<Duration, String> {
    let time = daemon::settings::duration(text)?;
    if (Duration::from_secs(1)..=VALID_MAX).contains(&time) { Ok(time) } else { Err("choose 1s to 50y".to_owned()) }
}

impl CredentialsFlags {
    /// For the audit log.
    pub(super) fn change(&self) -> Option<String> {
        match &self.revoke {
            Some(id) => Some(format!("revoke credentials {id} of namespace {}", self.name)),
            None => (!self.list).then(|| format!("issue credentials of namespace {} to {}", self.name, self.user)),
        }
    }
}

pub(super) async fn run(
    globals: &GlobalFlags,
    namespaces: &Namespaces,
    flags: &CredentialsFlags,
) -> Result<Exit, Failure> {
    if let Some(id) = &flags.revoke {
        let id = id.trim().replace(':', "").to_lowercase();
        namespaces.revoke(&flags.name, &id).await.map_err(failure)?;
        return print(globals.output, || format!("revoked {id}"), || json!({ "revoked": id }), Vec::new);
    }
    let before = namespaces.summary(&flags.name).await.map_err(failure)?;
    let Some(directory) = &flags.directory else { return list(globals.output, &flags.name, &before.credentials) };
    let (authority, now_s) = (namespaces.authority().await.map_err(failure)?, tls::now_s());
    let issued = authority.issue(&flags.name.to_string(), &flags.user, flags.valid, now_s);
    let issued = issued.map_err(|error| Failure::bug(error.to_string()))?;
    let credential =
        Credential { id: issued.holder().id, user: flags.user.clone(), expires_s: now_s + flags.valid.as_secs() };
    // The files come first, so that no certificate counts whose key is lost.
    let paths = write_files(directory, [authority.certificate_pem(), issued.certificate_pem(), issued.key_pem()])?;
    let after = namespaces.admit(&flags.name, &credential).await.map_err(failure).inspect_err(|failure| {
        paths.iter().filter(|_| failure.exit != Exit::Unknown).for_each(|path| drop(std::fs::remove_file(path)));
    })?;
    if before.settings.keep_for_s != after.settings.keep_for_s {
        let name = &flags.name;
        output::note(&format!(
            "{name} now keeps an hour of history; to change that: dhtctl namespace set {name} --keep-for TIME"
        ));
    }
    let endpoints = endpoints(&Admin::new(globals, &flags.cluster)?).await;
    if endpoints.is_empty() {
        output::note("no front has a port for tenants yet; start one with: dhtctl etcd --tenants HOST:PORT");
    }
    let [ca, certificate, key] = paths.map(|path| path.display().to_string());
    let shown = if endpoints.is_empty() { "https://HOST:PORT".to_owned() } else { endpoints.join(",") };
    let [quoted_ca, quoted_certificate, quoted_key] = [&ca, &certificate, &key].map(|path| output::shell_word(path));
    let etcdctl = format!("--endpoints {shown} --cacert {quoted_ca} --cert {quoted_certificate} --key {quoted_key}");
    let mut fields = as_json(&credential);
    for (name, value) in
        [("endpoints", json!(endpoints)), ("cacert", json!(ca)), ("cert", json!(certificate)), ("key", json!(key))]
    {
        fields[name] = value;
    }
    let text = format!(
        "issued the credentials {} for {}; use them like this:\n  etcdctl {etcdctl} put a 1",
        credential.id, flags.name
    );
    print(globals.output, || text, || fields, || vec![etcdctl])
}

/// Empty if the viewleaders don't answer.
async fn endpoints(admin: &Admin) -> Vec<String> {
    let programs = admin.status_in_detail().await.map(|(_, details)| details.programs).unwrap_or_default();
    let fronts = programs.iter().filter(|program| !program.tenants_address.is_empty());
    let all: std::collections::BTreeSet<_> = fronts.map(|front| format!("https://{}", front.tenants_address)).collect();
    all.into_iter().collect()
}

fn write_files(directory: &Path, contents: [String; 3]) -> Result<[PathBuf; 3], Failure> {
    let paths = ["ca.pem", "client.pem", "client.key"].map(|name| directory.join(name));
    if let Some(path) = paths.iter().find(|path| path.exists()) {
        return Err(Failure::usage(format!("{} exists already; choose another directory", path.display())));
    }
    let write = || {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        for ((path, content), mode) in paths.iter().zip(contents).zip([0o644, 0o644, 0o600]) {
            let mut file = File::options().write(true).create_new(true).mode(mode).open(path)?;
            file.write_all(content.as_bytes()).and_then(|()| file.sync_all())?;
        }
        Ok(())
    };
    let cannot = |error: std::io::Error| {
        Failure::usage(format!("cannot write to {}: {error}; choose another directory", directory.display()))
    };
    write().map_err(cannot).map(|()| paths)
}

fn expiry(credential: &Credential) -> String {
    const LAST_S: u64 = 253_402_300_799;
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(credential.expires_s.min(LAST_S))).to_string()
}

fn as_json(credential: &Credential) -> Value {
    json!({ "id": credential.id, "user": credential.user, "expires": expiry(credential) })
}

fn list(format: Format, name: &Name, all: &[Credential]) -> Result<Exit, Failure> {
    let row = |it: &Credential| {
        let note = if it.expires_s < tls::now_s() { " (expired)" } else { "" };
        vec![it.id.clone(), it.user.clone(), expiry(it) + note]
    };
    let table = || output::table(&["id", "user", "expires"], &all.iter().map(row).collect::<Vec<_>>());
    print(
        format,
        || if all.is_empty() { format!("{name} has no credentials") } else { table() },
        || json!({ "credentials": all.iter().map(as_json).collect::<Vec<_>>() }),
        || all.iter().map(|credential| credential.id.clone()).collect(),
    )
}
