//! `cert` and `token`: the cluster's authority, certificates and join tokens.

use crate::connection::client_errors::to_failure;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::connection::tokens::{self, fingerprint_text};
use crate::terminal::output;
use clap::{Args, Subcommand};
use client::{Error, Leaders, SecurityStep};
use daemon::identity_directory::{Holder, IdentityDirectory};
use daemon::{Exit, Failure, new_authority};
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use tls::{Certificate, Identity, fingerprint, now_s};
use types::ErrorCode;

const DAY_S: u64 = 24 * 3600;
/// From then on, `cert show` and `status` ask to do something.
const EXPIRES_SOON_DAYS: u64 = 14;
/// How long all servers and clients may take to get new certificates.
const STEP_MAX: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum CertAction {
    /// Create the certificate authority of a new cluster on this host. Its first viewleader has to be started here.
    Init(InitFlags),
    /// Show the certificates on this host, and when they expire. With a token instead, show the cluster's authority.
    Show(ClusterFlags),
    /// Replace the cluster's authority and all certificates, while the cluster serves.
    Rotate(ClusterFlags),
    /// Refuse all present certificates of somebody, also on open connections.
    Revoke(RevokeFlags),
    /// After `cert init --running`: refuse connections without encryption.
    Finish(ClusterFlags),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct InitFlags {
    /// Encrypt a cluster that runs already. Its servers accept both kinds of connections until `cert finish`.
    #[arg(long)]
    running: bool,
    /// How long the first certificates last. Choose a long time only if their files can't be renewed, as in Kubernetes. [default: 90d]
    #[arg(long, value_name = "TIME", value_parser = first_validity, conflicts_with = "running")]
    valid: Option<Duration>,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct RevokeFlags {
    /// For example node/7, user/ann or host/3f….
    identity: Identity,
    #[command(flatten)]
    cluster: ClusterFlags,
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum JoinTokenAction {
    /// Create a token that lets new hosts join the cluster. Start their first server with --token-file.
    Create(CreateFlags),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct CreateFlags {
    /// For hosts that become storage nodes and viewleaders.
    #[arg(long)]
    join: bool,
    /// How long the token is valid.
    #[arg(long, value_name = "TIME", value_parser = daemon::settings::duration, default_value = "1h")]
    ttl: Duration,
    /// How many hosts may use it.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    uses: u32,
    #[command(flatten)]
    cluster: ClusterFlags,
}

fn first_validity(text: &str) -> Result<Duration, String> {
    let time = daemon::settings::duration(text)?;
    if (90..=3650).contains(&(time.as_secs() / DAY_S)) { Ok(time) } else { Err("choose 90d to 3650d".to_owned()) }
}

pub(crate) async fn cert(globals: &GlobalFlags, action: CertAction) -> Result<Exit, Failure> {
    match action {
        CertAction::Init(InitFlags { running: false, valid, .. }) => {
            let directory = globals.identity_directory()?;
            refuse_to_replace(&directory)?;
            new_authority::create(&directory, valid.unwrap_or(new_authority::VALID)).await?;
            output::text(&format!(
                "This host has the certificate authority of a new cluster now, in {}.\nStart the first viewleader here: \
                 dhtctl viewleader --listen HOST:39000",
                directory.path().display()
            ))?;
            Ok(Exit::Done)
        }
        CertAction::Init(InitFlags { running: true, cluster, .. }) => encrypt_running(globals, &cluster).await,
        CertAction::Show(flags) => show(globals, &flags).await,
        CertAction::Rotate(flags) => rotate(globals, &flags).await,
        CertAction::Revoke(RevokeFlags { identity, cluster }) => {
            globals.leaders(&cluster)?.revoke(&identity).await.map_err(to_failure)?;
            output::text(&format!("{identity} is locked out"))?;
            if matches!(identity, Identity::Node(_) | Identity::Host(_)) {
                output::note(
                    "Newly started clients still trust its certificate. If the machine was compromised, also replace the \
                     authority (dhtctl cert rotate) and all tokens (dhtctl user token); see docs/operate/security.md",
                );
            }
            Ok(Exit::Done)
        }
        CertAction::Finish(flags) => finish(globals, &flags).await,
    }
}

/// The certificates of a host that has joined a cluster, or of its operator, may be the only way into that cluster.
fn refuse_to_replace(directory: &IdentityDirectory) -> Result<(), Failure> {
    let has_certificates = directory.read(Holder::Host)?.is_some() || directory.read(Holder::User)?.is_some();
    // A directory with an authority gets another refusal.
    if has_certificates && directory.authority()?.is_none() {
        return Err(Failure::usage(format!(
            "{} has the certificates of another cluster; choose another --identity-dir, or delete this one if that cluster is gone",
            directory.path().display()
        )));
    }
    Ok(())
}

pub(crate) async fn token(globals: &GlobalFlags, action: JoinTokenAction) -> Result<Exit, Failure> {
    let JoinTokenAction::Create(CreateFlags { join, ttl, uses, cluster }) = action;
    if !join {
        return Err(Failure::usage("say what the token is for: --join admits new hosts"));
    }
    let leaders = globals.leaders(&cluster)?;
    // The first viewleader may just have been started.
    let token = patiently(globals.timeout, || leaders.create_join_token(ttl, uses)).await?;
    output::line(&token)?;
    Ok(Exit::Done)
}

/// Repeats a request while the viewleaders can't carry it out yet. Carrying it out twice must do no harm.
async fn patiently<T, F>(patience: Duration, mut request: impl FnMut() -> F) -> Result<T, Failure>
where
    F: Future<Output = Result<T, Error>>,
{
    let begun = Instant::now();
    let mut unknown = None;
    loop {
        let error = match request().await {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        let may_pass = match &error {
            Error::NotDone { code, .. } => !matches!(code, ErrorCode::Refused | ErrorCode::Invalid),
            Error::CoordinationUnknown { .. } => true,
            _ => false,
        };
        if !may_pass || begun.elapsed() >= patience {
            return Err(to_failure(match (unknown, error) {
                // The earlier attempt may have been carried out, whatever the last one was told.
                (Some(earlier), Error::NotDone { message, .. }) => {
                    Error::CoordinationUnknown { message: format!("{earlier}; then: {message}") }
                }
                (_, error) => error,
            }));
        }
        if let Error::CoordinationUnknown { message } = error {
            unknown = Some(message);
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn take_step(leaders: &Leaders, step: SecurityStep) -> Result<(), Failure> {
    patiently(STEP_MAX, || leaders.take_security_step(step)).await
}

async fn encrypt_running(globals: &GlobalFlags, flags: &ClusterFlags) -> Result<Exit, Failure> {
    let directory = globals.identity_directory_of(flags)?;
    if directory.read(Holder::User)?.is_some() {
        return Err(Failure::usage(format!(
            "{} has the certificate of another cluster; choose another --identity-dir",
            directory.path().display()
        )));
    }
    let leaders = globals.leaders(flags)?;
    leaders.begin_encryption().await.map_err(to_failure)?;
    store_user(&directory, &leaders).await?;
    output::text(&format!(
        "The servers get certificates now, and accept both kinds of connections. Your certificate is in {}.\nGive one to all \
         other clients, then refuse connections without encryption: dhtctl cert finish",
        directory.path().display()
    ))?;
    Ok(Exit::Done)
}

async fn finish(globals: &GlobalFlags, flags: &ClusterFlags) -> Result<Exit, Failure> {
    let leaders = globals.leaders(flags)?;
    let require_encryption = || async {
        match leaders.take_security_step(SecurityStep::RequireEncryption).await {
            // The step closes a plain connection, sometimes before its answer has left.
            Err(error) if wire::error_texts::is_port_encrypted(&error.to_string()) => Ok(()),
            outcome => outcome,
        }
    };
    patiently(STEP_MAX, require_encryption).await?;
    if leaders.connector().credentials.are_installed() {
        // This changes nothing, but like every step, it waits until all servers have taken the one before.
        take_step(&leaders, SecurityStep::RequireEncryption).await?;
    }
    output::text("All connections are encrypted now. Restart servers without --insecure when it suits you.")?;
    Ok(Exit::Done)
}

/// Users with a token have no certificate to store.
async fn store_user(directory: &IdentityDirectory, leaders: &Leaders) -> Result<(), Failure> {
    match leaders.connector().credentials.to_file() {
        // Servers of this host may write into the directory at the same time.
        Some(file) => Ok(directory.replace(Holder::User, file).await?),
        None => Ok(()),
    }
}

async fn rotate(globals: &GlobalFlags, flags: &ClusterFlags) -> Result<Exit, Failure> {
    let (directory, leaders) = (globals.identity_directory_of(flags)?, globals.leaders(flags)?);
    let explanations = [
        "1/3 everybody trusts a new authority, besides the old one",
        "2/3 everybody gets a certificate from the new authority",
        "3/3 nobody trusts the old authority any more",
    ];
    let credentials = leaders.connector().credentials;
    let (old, mut new) = (credentials.authority().unwrap_or_default(), [0; 32]);
    for (step, explanation) in SecurityStep::NEW_AUTHORITY.into_iter().zip(explanations) {
        output::note(explanation);
        take_step(&leaders, step).await?;
        store_user(&directory, &leaders).await?;
        new = credentials.authorities().last().map_or(new, |authority| fingerprint(authority));
        match step {
            // She needs it if this command is interrupted in the next step.
            SecurityStep::AddAuthority => output::note(&format!("    its fingerprint is {}", fingerprint_text(new))),
            SecurityStep::UseNewAuthority => {
                update_own_tokens(globals, &[globals.addresses(flags)?, leaders.viewleaders()].concat(), old, new);
            }
            _ => {}
        }
    }
    let new = fingerprint_text(new);
    let text = || {
        format!(
            "The authority is replaced. Users who were not connected need new certificates.\n\
             In every token, also those of etcd fronts, replace the part after the dot by {new}\n\
             Programs that are running go on, and need that at their next start."
        )
    };
    output::print(globals.output, text, || json!({ "authority": new }), || vec![new.clone()])
}

/// From now on, the servers show certificates that the old fingerprint doesn't match. A failure here must not stop the rotation.
fn update_own_tokens(globals: &GlobalFlags, addresses: &[String], old: [u8; 32], new: [u8; 32]) {
    match tokens::update_contexts(addresses, old, new) {
        Ok(names) => {
            names.iter().for_each(|name| output::note(&format!("    the context {name} has the new fingerprint")));
        }
        Err(failure) => output::note(&format!("warning: your contexts keep the old fingerprint: {failure}")),
    }
    let Ok(Some(token)) = globals.given_token() else { return };
    output::note(&match &globals.token_file {
        None => format!("    to go on working, run: export DHT_TOKEN=\"${{DHT_TOKEN%.*}}.{}\"", fingerprint_text(new)),
        Some(path) => match tokens::update_file(path, &token, new) {
            Ok(()) => format!("    {} has the new fingerprint", path.display()),
            Err(error) => format!("warning: put the new fingerprint into {} yourself: {error}", path.display()),
        },
    });
}

/// The name of a certificate, and when it expires.
fn describe(der: &[u8]) -> Result<(String, u64), tls::Error> {
    let Certificate { identity, cluster, expires_s, .. } = Certificate::read(der)?;
    let of_authority = || format!("authority {}", fingerprint_text(fingerprint(der)));
    Ok((identity.map_or_else(of_authority, |identity| identity.uri(cluster)), expires_s))
}

/// The names of the certificates in a directory, and when each expires.
fn certificates(directory: &IdentityDirectory) -> Result<Vec<(String, u64)>, Failure> {
    let mut found: Vec<(String, u64)> = Vec::new();
    for holder in [Holder::Host, Holder::User] {
        let Some(file) = directory.read(holder)? else { continue };
        let broken = |error: tls::Error| Failure::unavailable(format!("{}: {error}", directory.path().display()));
        let (trust, _, chain) = file.read().map_err(broken)?;
        for der in chain.iter().take(1).chain(&trust.authorities) {
            found.push(describe(der).map_err(broken)?);
        }
    }
    found.sort();
    found.dedup();
    Ok(found)
}

fn days(expires_s: u64) -> u64 {
    expires_s.saturating_sub(now_s()) / DAY_S
}

/// One line if a certificate in this directory expires soon.
pub(crate) fn expiry_warning(directory: &IdentityDirectory) -> Option<String> {
    let (name, expires_s) = certificates(directory).ok()?.into_iter().min_by_key(|(_, expires_s)| *expires_s)?;
    if expires_s <= now_s() {
        return Some(format!("{name} has expired; see \"A certificate has expired\" in docs/operate/operations.md"));
    }
    let days = days(expires_s);
    (days < EXPIRES_SOON_DAYS).then(|| format!("{name} expires in {days} days; renew it with: dhtctl cert rotate"))
}

async fn show(globals: &GlobalFlags, flags: &ClusterFlags) -> Result<Exit, Failure> {
    let directory = globals.identity_directory_of(flags)?;
    let mut found = certificates(&directory)?;
    if found.is_empty()
        && let leaders = globals.leaders(flags)?
        && leaders.connector().credentials.are_installed()
    {
        leaders.renew_credentials().await.map_err(to_failure)?;
        let authorities = leaders.connector().credentials.authorities();
        let described: Result<_, _> = authorities.iter().map(|der| describe(der)).collect();
        found = described.map_err(|error| Failure::unavailable(format!("the cluster's authority: {error}")))?;
    }
    if found.is_empty() {
        return Err(Failure::new(
            Exit::NotFound,
            format!("there are no certificates in {}; create some: dhtctl cert init", directory.path().display()),
        ));
    }
    if let Some(warning) = expiry_warning(&directory) {
        output::note(&warning);
    }
    let row = |(name, expires_s): &(String, u64)| vec![name.clone(), format!("{} days", days(*expires_s))];
    output::print(
        globals.output,
        || output::table(&["certificate", "expires in"], &found.iter().map(row).collect::<Vec<_>>()),
        || found.iter().map(|(name, expires_s)| json!({ "name": name, "expires_s": expires_s })).collect::<Value>(),
        || found.iter().map(|(name, _)| name.clone()).collect(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a host whose certificate expires without a warning.
    #[tokio::test]
    async fn a_refused_repeat_does_not_hide_that_the_first_attempt_may_have_worked() {
        let unknown = || Error::CoordinationUnknown { message: "the connection was closed".to_owned() };
        let refused = || Error::NotDone { code: ErrorCode::Refused, message: "a certificate is needed".to_owned() };
        for (errors, exit) in [(vec![refused()], Exit::Denied), (vec![unknown(), refused()], Exit::Unknown)] {
            let mut errors = errors.into_iter();
            let outcome = patiently(STEP_MAX, || std::future::ready(errors.next().map_or(Ok(()), Err))).await;
            assert_eq!(outcome.unwrap_err().exit, exit);
        }
    }

    #[test]
    fn an_expiring_host_certificate_is_named() {
        let root = tempfile::tempdir().unwrap();
        let directory = IdentityDirectory::new(Some(root.path().to_owned())).unwrap();
        let authority = tls::Authority::create(types::ClusterId(7), now_s()).unwrap();
        let warning = |days| {
            let valid = Duration::from_secs(days * DAY_S + 3600);
            let file = authority.credentials(&Identity::Host("3f".into()), valid, now_s()).unwrap();
            directory.write(Holder::Host, &file).unwrap();
            expiry_warning(&directory)
        };
        assert_eq!(refuse_to_replace(&directory), Ok(()));
        assert_eq!(warning(45), None);
        assert_eq!(refuse_to_replace(&directory).unwrap_err().exit, Exit::Usage, "`cert init` would replace it");
        assert!(warning(3).unwrap().contains("host/3f expires in 3 days"));
    }
}
