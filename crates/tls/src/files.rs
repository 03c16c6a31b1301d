//! Encrypted connections with certificates from an operator's PEM files.
//!
//! Clients of etcd load their certificates once, and can't follow the cluster's frequent renewals. Those of the versions 3.5.0 to
//! 3.5.7 speak nothing newer than TLS 1.2.

use crate::credentials::provider;
use crate::tenant_authority::{Holder, Issued, TenantAuthority};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// What one side of a connection shows, and whom it trusts.
#[derive(Clone, Debug, Default)]
pub struct CertificateFiles {
    /// A certificate, followed by its chain, and its private key.
    pub own: Option<(PathBuf, PathBuf)>,
    /// The authorities that sign the certificates of the other side.
    pub authority: Option<PathBuf>,
}

type Chain = Vec<CertificateDer<'static>>;

fn unusable(path: &Path, why: impl std::fmt::Display) -> String {
    format!("can't use {}: {why}", path.display())
}

/// Editors on Windows begin a file with a byte order mark. In files that were joined, each part has one.
fn read_pem(path: &Path) -> Result<String, String> {
    let bytes = std::fs::read(path).map_err(|error| unusable(path, error))?;
    Ok(String::from_utf8_lossy(&bytes).replace('\u{feff}', ""))
}

fn read_chain(path: &Path) -> Result<Chain, String> {
    let chain: Result<Chain, _> = CertificateDer::pem_slice_iter(read_pem(path)?.as_bytes()).collect();
    let chain = chain.map_err(|error| unusable(path, error))?;
    if chain.is_empty() { Err(unusable(path, "it has no certificate in PEM format")) } else { Ok(chain) }
}

fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    let advice =
        |error| unusable(path, format!("{error}; it must have a private key in PEM format, without a passphrase"));
    PrivateKeyDer::from_pem_slice(read_pem(path)?.as_bytes()).map_err(advice)
}

fn read_roots(path: &Path) -> Result<Arc<RootCertStore>, String> {
    let mut roots = RootCertStore::empty();
    read_chain(path)?.into_iter().try_for_each(|root| roots.add(root)).map_err(|error| unusable(path, error))?;
    Ok(Arc::new(roots))
}

impl CertificateFiles {
    /// Opens an HTTP/2 connection to `host`.
    ///
    /// # Errors
    /// If a file can't be used, or the handshake fails.
    pub async fn connect<IO: AsyncRead + AsyncWrite + Unpin + Send>(
        &self,
        host: &str,
        io: IO,
    ) -> io::Result<impl AsyncRead + AsyncWrite + Unpin + Send + use<IO>> {
        let config = self.client_config().map_err(io::Error::other)?;
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        TlsConnector::from(Arc::new(config)).connect(name, io).await
    }

    fn client_config(&self) -> Result<ClientConfig, String> {
        let roots = read_roots(self.authority.as_ref().ok_or("name the file with the server's authority")?)?;
        let builder = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13, &TLS12]);
        let builder = builder.map_err(|error| error.to_string())?.with_root_certificates(roots);
        let mut config = match &self.own {
            Some((chain, key)) => builder
                .with_client_auth_cert(read_chain(chain)?, read_key(key)?)
                .map_err(|error| unusable(chain, error))?,
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(config)
    }

    fn server_config(&self, tenants: Option<&Tenants>) -> Result<Arc<ServerConfig>, String> {
        let roots = tenants.map(|tenants| Ok(tenants.roots.clone())).or(self.authority.as_deref().map(read_roots));
        let clients = match roots.transpose()? {
            Some(roots) => {
                let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider());
                verifier.allow_unauthenticated().build().map_err(|error| error.to_string())?
            }
            None => WebPkiClientVerifier::no_client_auth(),
        };
        let builder = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13, &TLS12]);
        let builder = builder.map_err(|error| error.to_string())?.with_client_cert_verifier(clients);
        let mut config = match (&self.own, tenants) {
            (Some((chain, key)), _) => builder
                .with_single_cert(read_chain(chain)?, read_key(key)?)
                .map_err(|error| unusable(chain, format!("{error}; is {} its key?", key.display())))?,
            (None, Some(Tenants { own: Issued { certificate, key }, .. })) => builder
                .with_single_cert(vec![certificate.to_vec().into()], PrivateKeyDer::Pkcs8(key.pkcs8().to_vec().into()))
                .map_err(|error| error.to_string())?,
            (None, None) => return Err("a server needs a certificate and a key".to_owned()),
        };
        // Without resumption, each handshake checks the certificates.
        (config.send_tls13_tickets, config.session_storage) = (0, Arc::new(NoServerSessionStorage {}));
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(Arc::new(config))
    }

    fn changed_at(&self) -> Vec<Option<SystemTime>> {
        let paths = self.own.iter().flat_map(|(chain, key)| [chain, key]).chain(&self.authority);
        paths.map(|path| path.metadata().and_then(|file| file.modified()).ok()).collect()
    }
}

/// Whom a port for tenants trusts, and what it shows if the operator has no certificate.
#[derive(Debug)]
struct Tenants {
    roots: Arc<RootCertStore>,
    own: Issued,
}

/// Accepts connections with HTTP/1 or HTTP/2. New connections use new files as soon as they fit together.
#[derive(Debug)]
pub struct FileAcceptor {
    files: CertificateFiles,
    tenants: Option<Tenants>,
    loaded: Mutex<(Vec<Option<SystemTime>>, Arc<ServerConfig>)>,
}

impl FileAcceptor {
    /// # Errors
    /// One line that names the file that can't be used.
    pub fn new(files: CertificateFiles) -> Result<FileAcceptor, String> {
        FileAcceptor::with(files, None)
    }

    /// Accepts only client certificates of `authority`. Without its `own` files, it shows a new certificate for `hosts`.
    ///
    /// # Errors
    /// One line that says what can't be used.
    pub fn for_tenants(
        own: Option<(PathBuf, PathBuf)>,
        authority: &TenantAuthority,
        hosts: &[String],
    ) -> Result<FileAcceptor, String> {
        let mut roots = RootCertStore::empty();
        roots.add(authority.0.certificate.to_vec().into()).map_err(|error| error.to_string())?;
        let issued = authority.issue_to_server(hosts, crate::clock::now_s()).map_err(|error| error.to_string())?;
        FileAcceptor::with(
            CertificateFiles { own, authority: None },
            Some(Tenants { roots: roots.into(), own: issued }),
        )
    }

    fn with(files: CertificateFiles, tenants: Option<Tenants>) -> Result<FileAcceptor, String> {
        let loaded = Mutex::new((files.changed_at(), files.server_config(tenants.as_ref())?));
        Ok(FileAcceptor { files, tenants, loaded })
    }

    /// Also returns what the client's certificate says, if it has shown one.
    /// `prefers_http1` counts for clients that offer both protocols.
    ///
    /// # Errors
    /// If the handshake fails, for example because another authority has signed the client's certificate.
    pub async fn accept<IO: AsyncRead + AsyncWrite + Unpin + Send>(
        &self,
        io: IO,
        prefers_http1: bool,
    ) -> io::Result<(impl AsyncRead + AsyncWrite + Unpin + Send + use<IO>, Option<Holder>)> {
        let mut config = self.config();
        if prefers_http1 {
            Arc::make_mut(&mut config).alpn_protocols.reverse();
        }
        let stream = TlsAcceptor::from(config).accept(io).await?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let holder = certificate.map(|certificate| Holder::of(certificate));
        Ok((stream, holder))
    }

    fn config(&self) -> Arc<ServerConfig> {
        let changed_at = self.files.changed_at();
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        if loaded.0 != changed_at {
            loaded.0 = changed_at;
            match self.files.server_config(self.tenants.as_ref()) {
                Ok(config) => loaded.1 = config,
                Err(error) => tracing::warn!(error, "keeping the certificates that were read before"),
            }
        }
        loaded.1.clone()
    }
}
