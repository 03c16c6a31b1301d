//! Decides at the start of a server whether its connections are encrypted, and gets its certificate.
//!
//! | | |
//! | --- | --- |
//! | the data directory has credentials | encrypted, as before |
//! | `--insecure` | not encrypted |
//! | only this machine can reach the server | not encrypted, unless `--identity-dir` or a token is given |
//! | other machines can reach it | encrypted with this host's certificate; without one, it needs a join token |

use crate::Error;
use crate::network::listen;
use crate::process::data_directory::{DataDirectory, check_format, read_small};
use crate::process::environment::{Environment, HostIdentity};
use crate::security::identity_directory::{Holder, IdentityDirectory};
use bytes::Bytes;
use input::client_settings::{TOKEN_FILE_BYTES_MAX, TOKEN_VARIABLE};
use rustix::fs::{StatVfsMountFlags, statvfs};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tls::{Credentials, CredentialsFile, JoinToken, PrivateKey, now_s};
use types::Trust;
use types::access::Sender;
use wire::Connector;
use wire::credentials::{NotEnrolled, enrol, keep_valid};

/// In the data directory.
const FILE: &str = "credentials";
/// The pause after no viewleader has admitted the host.
const RETRY_PAUSE: Duration = Duration::from_millis(300);
/// How many rounds pass between two warnings in the log.
const ROUNDS_PER_WARNING: u32 = 20;

/// Where a server listens, and whom it asks.
#[derive(Clone, Copy, Debug)]
pub struct Server<'a> {
    pub data_dir: &'a Path,
    pub listen: &'a [&'a str],
    /// `--insecure`.
    pub insecure: bool,
    pub viewleaders: &'a [String],
}

/// Installs the credentials of a server in `environment`, before it opens a port. Waits until a viewleader admits a new host.
///
/// # Errors
/// [`Error`]: one line that says what is missing.
pub async fn begin(environment: &Environment, server: Server<'_>) -> Result<(), Error> {
    let credentials = &environment.credentials;
    let agreed_clock = environment.agreed_clock();
    credentials.set_clock(move || {
        // P30 (agreed time): after a jump, either this machine's clock is right or the one that it had before.
        let time = agreed_clock.time();
        let (agreed_s, other_s) = (time.now_ms / 1000, if time.is_settled { time.now_ms / 1000 } else { now_s() });
        let cut_off_s = agreed_clock.is_cut_off().then(now_s);
        tls::KnownTime { possible_s: agreed_s.min(other_s)..=agreed_s.max(other_s), cut_off_s }
    });
    check_format(server.data_dir)?;
    let path = server.data_dir.join(FILE);
    let stored: Option<CredentialsFile> = match read_small(&path)? {
        Some(content) => Some(serde_json::from_slice(&content).map_err(|error| unusable(&path, &error))?),
        None => None,
    };
    if let Some(stored) = &stored {
        credentials.install_file(stored).map_err(|error| unusable(&path, &error))?;
        if server.insecure && !credentials.accepts_plain() {
            tracing::warn!("--insecure is ignored, because the cluster is encrypted now");
        }
    }
    let is_insecure = server.insecure && credentials.accepts_plain();
    if is_insecure {
        tracing::warn!(
            "--insecure: connections are not encrypted, and everybody who reaches this server may do anything"
        );
    }
    if stored.is_some() {
        if credentials.certificate().is_some_and(|certificate| certificate.expires_s > now_s()) {
            return Ok(());
        }
        tracing::warn!("this server's certificate has expired; continuing with that of the host");
    }
    if is_insecure {
        return Ok(());
    }
    let host = &environment.host_identity;
    let token = token(host)?;
    let is_wanted = stored.is_some() || host.directory.is_some() || token.is_some();
    if !is_wanted && listen::are_loopback(server.listen).await? {
        return Ok(());
    }
    let directory = IdentityDirectory::new(host.directory.clone()).ok_or(Error::NoIdentityDirectory)?;
    let file = match directory.read(Holder::Host)? {
        Some(file) => file,
        None => match token {
            Some(token) => join(&directory, &token, server.viewleaders).await?,
            None => {
                let address = server.listen.first().copied().unwrap_or_default().to_owned();
                return Err(Error::NoCertificate { address, path: directory.path().to_owned() });
            }
        },
    };
    credentials.install_file(&file).map_err(|error| unusable(directory.path(), &error))
}

/// Replaces the credentials of a server, also for its next start, unless it has newer ones. The file comes first: as soon as the
/// server tells others that it has new credentials, they may refuse the old ones.
///
/// # Errors
/// [`Error::Credentials`] if they are unusable, [`Error::Io`]. Then nothing has changed for the running server.
pub fn replace(
    directory: &DataDirectory,
    credentials: &Credentials,
    (trust, key, chain): (Trust, PrivateKey, Vec<Bytes>),
) -> Result<(), Error> {
    // A viewleader that has just started goes through all earlier states of its group. Their authorities may be gone.
    if trust.generation < credentials.generation() {
        return Ok(());
    }
    let path = directory.path().join(FILE);
    let file = CredentialsFile::new(&trust, &key, &chain);
    Credentials::default().install_file(&file).map_err(|error| unusable(&path, &error))?;
    let content = serde_json::to_vec_pretty(&file).map_err(|error| unusable(&path, &error))?;
    directory.write_small(FILE, &content)?;
    credentials.install(trust, key, chain).map_err(|error| unusable(&path, &error))
}

/// Whether the server of this directory belongs to an encrypted cluster.
pub fn has_credentials(directory: &DataDirectory) -> bool {
    directory.path().join(FILE).exists()
}

fn unusable(path: &Path, error: &dyn std::error::Error) -> Error {
    Error::Credentials { path: path.to_owned(), reason: error.to_string() }
}

fn token(host: &HostIdentity) -> Result<Option<JoinToken>, Error> {
    let (text, path) = match (&host.token_file, std::env::var(TOKEN_VARIABLE)) {
        (Some(path), _) => {
            let text = input::read_text(path, TOKEN_FILE_BYTES_MAX);
            (text.map_err(|source| Error::Io { action: "read", path: path.clone(), source })?, path.clone())
        }
        (None, Ok(text)) if JoinToken::is_meant_by(&text) => (text, PathBuf::from(TOKEN_VARIABLE)),
        // People who use a cluster have their own token in this variable.
        (None, _) => return Ok(None),
    };
    text.parse().map(Some).map_err(|error| unusable(&path, &error))
}

/// Keeps the certificate of this host valid, for servers that are started here later. Ends at once if there is none, or if its
/// file system is read-only, as that of a secret in Kubernetes.
pub async fn keep_host_valid(environment: Environment, viewleaders: Vec<String>) {
    let Some(directory) = IdentityDirectory::new(environment.host_identity.directory.clone()) else { return };
    let Ok(Some(file)) = directory.read(Holder::Host) else { return };
    if statvfs(directory.path()).is_ok_and(|system| system.f_flag.contains(StatVfsMountFlags::RDONLY)) {
        tracing::info!(directory = %directory.path().display(), "it is read-only, so this host's certificate is not renewed");
        return;
    }
    let connector = Connector::new(environment.local_address, Credentials::default());
    if let Err(error) = connector.credentials.install_file(&file) {
        tracing::warn!(%error, directory = %directory.path().display(), "can't use the certificate of this host");
        return;
    }
    let store = |credentials: &Credentials| {
        let Some(file) = credentials.to_file() else { return };
        let directory = directory.clone();
        // All servers of the host do this at the same time.
        tokio::spawn(async move {
            if let Err(error) = directory.replace(Holder::Host, file).await {
                tracing::warn!(%error, "can't store the new certificate of this host");
            }
        });
    };
    match keep_valid(&connector, &Sender::Unnamed, || viewleaders.clone(), store).await {}
}

/// Asks until a viewleader has admitted this host.
async fn join(
    directory: &IdentityDirectory,
    token: &JoinToken,
    viewleaders: &[String],
) -> Result<CredentialsFile, Error> {
    // A storage node and a viewleader of one host may be started together. The second one gets what the first one got.
    let _lock = directory.lock().await?;
    if let Some(file) = directory.read(Holder::Host)? {
        return Ok(file);
    }
    // With the same key, the request can be repeated.
    let key = PrivateKey::generate().map_err(|error| unusable(directory.path(), &error))?;
    for round in 0u32.. {
        for address in viewleaders {
            match enrol(address, token, &key).await {
                Ok(file) => {
                    directory.write(Holder::Host, &file)?;
                    tracing::info!(by = address, directory = %directory.path().display(), "this host was admitted");
                    return Ok(file);
                }
                Err(NotEnrolled::Ever(reason)) => return Err(Error::NotAdmitted(reason)),
                Err(NotEnrolled::Yet(why)) if round % ROUNDS_PER_WARNING == 0 => {
                    tracing::warn!(address, why, "this host is not admitted yet; trying again");
                }
                Err(NotEnrolled::Yet(why)) => tracing::debug!(address, why, "this host is not admitted yet"),
            }
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    Err(Error::NotAdmitted("no viewleader has answered for a very long time".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tls::{Authority, Identity};
    use types::ClusterId;

    /// Guards against a viewleader that replays its log after a start, and locks itself out with an authority that was replaced.
    #[test]
    fn older_credentials_replace_nothing() {
        let root = tempfile::tempdir().unwrap();
        let directory = DataDirectory::open(root.path()).unwrap();
        let (old, new) = [(); 2].map(|()| Authority::create(ClusterId(7), now_s()).unwrap()).into();
        let credentials = Credentials::default();
        let replace = |authority: &Authority, generation| {
            let file = authority.credentials(&Identity::Viewleader(1), Duration::from_secs(1000), now_s()).unwrap();
            let (trust, key, chain) = file.read().unwrap();
            super::replace(&directory, &credentials, (Trust { generation, ..trust }, key, chain)).unwrap();
            credentials.authority().unwrap()
        };
        let newest = replace(&new, 4);
        assert_eq!(replace(&old, 1), newest);
        let stored = read_small(&root.path().join(FILE)).unwrap().unwrap();
        let stored: CredentialsFile = serde_json::from_slice(&stored).unwrap();
        assert_eq!(stored.read().unwrap().0.generation, 4);
        assert_ne!(replace(&old, 5), newest);
    }
}
