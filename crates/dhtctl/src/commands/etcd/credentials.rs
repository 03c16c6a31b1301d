//! `namespace credentials`: the client certificates that open a namespace at the fronts' port for tenants.

use crate::connection::admin::Admin;
use crate::connection::client_errors::namespace_failure as failure;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, Format, print};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::{ArgGroup, Args};
use daemon::{Exit, Failure};
use etcd_front::{Credential, Name, Namespaces, Summary};
use serde_json::{Value, json};
use std::fs::{DirBuilder, File};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

const VALID_MAX: Duration = Duration::from_secs(50 * 366 * 24 * 3600);
const USER_BYTES_MAX: usize = 64;
const SECRET_NAME_BYTES_MAX: usize = 253;

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("what").required(true).multiple(true))]
pub(crate) struct CredentialsFlags {
    /// The namespace.
    name: Name,
    /// Where to write ca.pem, client.pem and client.key. With -, they are printed as JSON.
    #[arg(group = "what")]
    directory: Option<PathBuf>,
    /// Print them as a Kubernetes Secret with this name, for `kubectl apply -f -`.
    #[arg(long, value_name = "NAME", group = "what", value_parser = secret_name)]
    secret: Option<String>,
    /// The certificate's common name. It is the user once the tenant has run `etcdctl auth enable`.
    #[arg(long, value_name = "NAME", default_value = "root", value_parser = user, conflicts_with_all = ["list", "revoke"])]
    user: String,
    /// How long the certificate is valid, as in 180d or 1y.
    #[arg(long, value_name = "TIME", default_value = "10y", value_parser = valid, conflicts_with_all = ["list", "revoke"])]
    valid: Duration,
    /// List the credentials that were not revoked.
    #[arg(long, group = "what", conflicts_with_all = ["directory", "secret", "revoke"])]
    list: bool,
    /// Revoke the credentials with this ID. Their connections end.
    #[arg(long, value_name = "ID", group = "what", conflicts_with_all = ["directory", "secret"])]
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

fn secret_name(text: &str) -> Result<String, String> {
    let is_label = |label: &str| {
        let is_plain = label.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
        is_plain && !label.is_empty() && label.trim_matches('-') == label
    };
    if text.len() <= SECRET_NAME_BYTES_MAX && text.split('.').all(is_label) {
        Ok(text.to_owned())
    } else {
        Err("Kubernetes allows lower-case letters and digits, with - and . between them".to_owned())
    }
}

/// New credentials.
struct Bundle {
    credential: Credential,
    authority_pem: String,
    certificate_pem: String,
    key_pem: String,
    endpoints: Vec<String>,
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
    if flags.list {
        return list(globals.output, &before);
    }
    let directory = flags.directory.as_deref().filter(|directory| *directory != Path::new("-"));
    if directory.is_some() && flags.secret.is_some() {
        return Err(Failure::usage("--secret prints the credentials; leave the directory out"));
    }
    let bundle = issue(globals, namespaces, flags).await?;
    // The files come first, so that no certificate counts whose key is lost.
    let paths = directory.map(|directory| write_files(directory, &bundle)).transpose()?;
    let after = namespaces.admit(&flags.name, &bundle.credential).await.map_err(failure).inspect_err(|failure| {
        if failure.exit != Exit::Unknown {
            paths.iter().flatten().for_each(|path| drop(std::fs::remove_file(path)));
        }
    })?;
    let name = &flags.name;
    if before.settings.keep_for_s != after.settings.keep_for_s {
        output::note(&format!(
            "{name} now keeps an hour of history; to change that: dhtctl namespace set {name} --keep-for TIME"
        ));
    }
    if bundle.endpoints.is_empty() {
        output::note("no front has a port for tenants yet; start one with: dhtctl etcd --tenants HOST:PORT");
    }
    let Credential { id, .. } = &bundle.credential;
    let (time, date) = (humantime::format_duration(flags.valid), expiry(&bundle.credential));
    let issued = format!("issued the credentials {id} for {name}; they expire in {time}, at {date}");
    if let Some(paths) = paths {
        return show_files(globals.output, &bundle, paths, &issued);
    }
    let document = flags.secret.as_ref().map_or_else(|| bundle.to_json(), |secret| bundle.to_secret(secret, name));
    if let Err(error) = writeln!(std::io::stdout(), "{document:#}") {
        namespaces.revoke(name, id).await.map_err(failure)?;
        return Err(Failure::unavailable(format!("cannot print the credentials: {error}; they are revoked again")));
    }
    output::note(&issued);
    Ok(Exit::Done)
}

/// They open nothing until the namespace has admitted them.
async fn issue(globals: &GlobalFlags, namespaces: &Namespaces, flags: &CredentialsFlags) -> Result<Bundle, Failure> {
    let endpoints = endpoints(&Admin::new(globals, &flags.cluster)?).await;
    let (authority, now_s) = (namespaces.authority().await.map_err(failure)?, tls::now_s());
    let issued = authority.issue(&flags.name.to_string(), &flags.user, flags.valid, now_s);
    let issued = issued.map_err(|error| Failure::bug(error.to_string()))?;
    let expires_s = now_s + flags.valid.as_secs();
    Ok(Bundle {
        credential: Credential { id: issued.holder().id, user: flags.user.clone(), expires_s },
        authority_pem: authority.certificate_pem(),
        certificate_pem: issued.certificate_pem(),
        key_pem: issued.key_pem(),
        endpoints,
    })
}

impl Bundle {
    fn to_json(&self) -> Value {
        let mut fields = as_json(&self.credential);
        fields["endpoints"] = json!(self.endpoints);
        fields["cacert_pem"] = json!(self.authority_pem);
        fields["cert_pem"] = json!(self.certificate_pem);
        fields["key_pem"] = json!(self.key_pem);
        fields
    }

    /// It has the usual keys of a secret for TLS, so charts and operators can mount it as it is.
    fn to_secret(&self, secret: &str, namespace: &Name) -> Value {
        let encoded = |text: &str| BASE64_STANDARD.encode(text);
        json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "type": "kubernetes.io/tls",
            "metadata": {
                "name": secret,
                "annotations": {
                    "ringleader/namespace": namespace.to_string(),
                    "ringleader/credentials": self.credential.id,
                    "ringleader/expires": expiry(&self.credential),
                },
            },
            "data": {
                "ca.crt": encoded(&self.authority_pem),
                "tls.crt": encoded(&self.certificate_pem),
                "tls.key": encoded(&self.key_pem),
                "endpoints": encoded(&self.endpoints.join(",")),
            },
        })
    }
}

fn show_files(format: Format, bundle: &Bundle, paths: [PathBuf; 3], issued: &str) -> Result<Exit, Failure> {
    let [ca, certificate, key] = paths.map(|path| path.display().to_string());
    let endpoints = &bundle.endpoints;
    let shown = if endpoints.is_empty() { "https://HOST:PORT".to_owned() } else { endpoints.join(",") };
    let [quoted_ca, quoted_certificate, quoted_key] = [&ca, &certificate, &key].map(|path| output::shell_word(path));
    let etcdctl = format!("--endpoints {shown} --cacert {quoted_ca} --cert {quoted_certificate} --key {quoted_key}");
    let mut fields = as_json(&bundle.credential);
    fields["endpoints"] = json!(endpoints);
    fields["cacert"] = json!(ca);
    fields["cert"] = json!(certificate);
    fields["key"] = json!(key);
    if format == Format::Raw {
        output::note(issued);
    }
    let text = format!("{issued}; use them like this:\n  etcdctl {etcdctl} put a 1");
    print(format, || text, || fields, || vec![etcdctl])
}

/// Empty if the viewleaders don't answer.
async fn endpoints(admin: &Admin) -> Vec<String> {
    let programs = admin.status().await.map(|status| status.programs).unwrap_or_default();
    let fronts = programs.iter().filter(|program| !program.tenants_address.is_empty());
    let all: std::collections::BTreeSet<_> = fronts.map(|front| format!("https://{}", front.tenants_address)).collect();
    all.into_iter().collect()
}

fn write_files(directory: &Path, bundle: &Bundle) -> Result<[PathBuf; 3], Failure> {
    let contents = [&bundle.authority_pem, &bundle.certificate_pem, &bundle.key_pem];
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
        Failure::usage(format!(
            "cannot write to {}: {error}; choose another directory, or - to print them",
            directory.display()
        ))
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

pub(super) fn table(namespace: &Summary) -> String {
    if namespace.credentials.is_empty() {
        return format!("{} has no credentials", namespace.name);
    }
    let row = |it: &Credential| {
        let note = if it.expires_s < tls::now_s() { " (expired)" } else { "" };
        vec![it.id.clone(), it.user.clone(), expiry(it) + note]
    };
    output::table(&["id", "user", "expires"], &namespace.credentials.iter().map(row).collect::<Vec<_>>())
}

fn list(format: Format, namespace: &Summary) -> Result<Exit, Failure> {
    let all = &namespace.credentials;
    print(
        format,
        || table(namespace),
        || json!({ "credentials": all.iter().map(as_json).collect::<Vec<_>>() }),
        || all.iter().map(|credential| credential.id.clone()).collect(),
    )
}
