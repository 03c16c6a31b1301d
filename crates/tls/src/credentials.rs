//! What a process shows to others, and whom it trusts.

use crate::clock::{Clock, KnownTime};
use crate::open_connections::OpenConnections;
use crate::peer::Peer;
use crate::refusal::explain;
use crate::socket::Socket;
use crate::stream::Stream;
use crate::verifier::{Roots, Verifier};
use crate::{Certificate, CredentialsFile, Error, Expected, Identity, PrivateKey, fingerprint};
use bytes::Bytes;
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use rustls::version::TLS13;
use rustls::{ClientConfig, ServerConfig};
use std::fmt;
use std::io;
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use types::Trust;

/// How often expired certificates are looked for.
const EXPIRY_CHECK_EVERY: Duration = Duration::from_secs(1);

/// What is spoken on a connection. Clients of other makes want to hear that during the handshake.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protocol {
    Http1,
    Http2,
    Redis,
}

/// The credentials of a process. Clones share them. Without any, all connections are plain.
#[derive(Clone, Default)]
pub struct Credentials {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    current: RwLock<Option<Arc<Current>>>,
    connections: Arc<OpenConnections>,
    expiry_check: OnceLock<()>,
    clock: Clock,
}

struct Current {
    trust: Arc<Trust>,
    verifier: Verifier,
    own: Option<Own>,
    client: Arc<ClientConfig>,
    /// For HTTP/1 and HTTP/2. `None` without a certificate.
    servers: Option<[Arc<ServerConfig>; 2]>,
}

struct Own {
    certificate: Certificate,
    key: PrivateKey,
    chain: Vec<Bytes>,
}

impl Credentials {
    /// To connect to a cluster of which only the fingerprint of its authority is known. Join tokens and users' tokens
    /// contain it.
    ///
    /// # Errors
    /// [`Error::Unusable`].
    pub fn pinned(authority: [u8; 32]) -> Result<Credentials, Error> {
        let credentials = Credentials::default();
        let clock = credentials.shared.clock.clone();
        let verifier = Verifier { roots: Roots::Fingerprint(authority), provider: provider(), clock, own_issued_s: 0 };
        let client = client_config(&verifier, None)?;
        let trust = Arc::new(Trust::default());
        credentials.replace(Current { trust, verifier, own: None, client, servers: None });
        Ok(credentials)
    }

    /// Judges certificates by this clock instead of the machine's. An open connection lasts until its certificate has certainly
    /// expired, because the time is learned over such connections. Only the first call counts.
    pub fn set_clock(&self, now: impl Fn() -> KnownTime + Send + Sync + 'static) {
        self.shared.clock.set(Box::new(now));
    }

    /// Replaces everything. New connections use the new credentials. Open ones end if their other side is not trusted any
    /// more. `chain` is the holder's certificate, followed by the one of its authority.
    ///
    /// # Errors
    /// [`Error::Certificate`], [`Error::Unusable`]. Then nothing has changed.
    pub fn install(&self, trust: Trust, key: PrivateKey, chain: Vec<Bytes>) -> Result<(), Error> {
        let certificate = Certificate::read(chain.first().ok_or(Error::Certificate)?)?;
        let trust = Arc::new(trust);
        let verifier = Verifier::new(trust.clone(), provider(), self.shared.clock.clone())?;
        let verifier = Verifier { own_issued_s: certificate.issued_s, ..verifier };
        let client = client_config(&verifier, Some((&key, &chain)))?;
        let servers = [
            server_config(&verifier, &key, &chain, Protocol::Http1)?,
            server_config(&verifier, &key, &chain, Protocol::Http2)?,
        ];
        let own = Some(Own { certificate, key, chain });
        self.shared.connections.check(&verifier, trust.accepts_plain);
        self.replace(Current { trust, verifier: verifier.clone(), own, client, servers: Some(servers) });
        // Others may have been opened meanwhile.
        self.shared.connections.check(&verifier, self.accepts_plain());
        self.check_expiry();
        Ok(())
    }

    /// As [`Credentials::install`], for a client without a certificate, whose user has a token.
    ///
    /// # Errors
    /// As [`Credentials::install`].
    pub fn install_trust(&self, trust: Trust) -> Result<(), Error> {
        let trust = Arc::new(trust);
        let verifier = Verifier::new(trust.clone(), provider(), self.shared.clock.clone())?;
        let client = client_config(&verifier, None)?;
        self.shared.connections.check(&verifier, trust.accepts_plain);
        self.replace(Current { trust, verifier, own: None, client, servers: None });
        Ok(())
    }

    /// As [`Credentials::install`], with what a file contains.
    ///
    /// # Errors
    /// As [`CredentialsFile::read`] and [`Credentials::install`].
    pub fn install_file(&self, file: &CredentialsFile) -> Result<(), Error> {
        let (trust, key, chain) = file.read()?;
        self.install(trust, key, chain)
    }

    /// Shows the certificate in `file` from now on, if the own one has expired and that one is valid. The trust stays. Returns
    /// whether it does.
    ///
    /// # Errors
    /// As [`Credentials::install_file`].
    pub fn replace_expired(&self, file: &CredentialsFile) -> Result<bool, Error> {
        let Some(current) = self.current().filter(|_| self.has_expired()) else { return Ok(false) };
        let (_, key, chain) = file.read()?;
        current.verifier.check_now(&for_rustls(&key, &chain).0)?;
        self.install(Trust::clone(&current.trust), key, chain).map(|()| true)
    }

    /// Whether the own certificate has certainly expired.
    pub fn has_expired(&self) -> bool {
        self.certificate().is_some_and(|own| own.expires_s < self.shared.clock.now().earliest_s())
    }

    fn replace(&self, current: Current) {
        *self.shared.current.write().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(current));
    }

    fn current(&self) -> Option<Arc<Current>> {
        self.shared.current.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Starts the task that ends connections whose certificates have expired, unless it runs.
    fn check_expiry(&self) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        self.shared.expiry_check.get_or_init(|| {
            let connections = Arc::downgrade(&self.shared.connections);
            let clock = self.shared.clock.clone();
            runtime.spawn(async move {
                while let Some(connections) = connections.upgrade() {
                    connections.end_expired(clock.now().earliest_s());
                    drop(connections);
                    tokio::time::sleep(EXPIRY_CHECK_EVERY).await;
                }
            });
        });
    }

    /// Whether connections are encrypted, at least where the other side can do that.
    pub fn are_installed(&self) -> bool {
        self.current().is_some()
    }

    /// Whether connections without encryption are accepted.
    pub fn accepts_plain(&self) -> bool {
        self.current().is_none_or(|current| current.trust.accepts_plain)
    }

    /// Whether to connect without encryption if the other side can't encrypt. Only servers do that, and only while their
    /// cluster is moved to TLS. Clients would fall for anyone who disturbs the handshake.
    pub fn connect_plain(&self) -> bool {
        self.accepts_plain() && self.identity().is_some_and(|identity| identity.may_serve())
    }

    /// The generation of the trust; 0 without credentials.
    pub fn generation(&self) -> u64 {
        self.current().map_or(0, |current| current.trust.generation)
    }

    /// The own certificate.
    pub fn certificate(&self) -> Option<Certificate> {
        self.current()?.own.as_ref().map(|own| own.certificate.clone())
    }

    /// Who the own certificate says that this process is. A new server begins as a host, and its open connections remain those of
    /// a host.
    pub fn identity(&self) -> Option<Identity> {
        self.current()?.own.as_ref()?.certificate.identity.clone()
    }

    /// The fingerprint of an authority by which others recognise this cluster.
    pub fn authority(&self) -> Option<[u8; 32]> {
        let current = self.current()?;
        match (&current.verifier.roots, &current.own) {
            (Roots::Fingerprint(authority), _) => Some(*authority),
            (Roots::Trusted(..), Some(Own { chain, .. })) => chain.last().map(|authority| fingerprint(authority)),
            (Roots::Trusted(trust, _), None) => trust.authorities.last().map(|authority| fingerprint(authority)),
        }
    }

    /// The certificates of the trusted authorities, the newest last. None while only a fingerprint is known.
    pub fn authorities(&self) -> Vec<Bytes> {
        self.current().map(|current| current.trust.authorities.clone()).unwrap_or_default()
    }

    /// To store them.
    pub fn to_file(&self) -> Option<CredentialsFile> {
        let current = self.current()?;
        let own = current.own.as_ref()?;
        Some(CredentialsFile::new(&current.trust, &own.key, &own.chain))
    }

    /// The own private key. Certificates are renewed for the same key.
    pub fn key(&self) -> Option<PrivateKey> {
        self.current()?.own.as_ref().map(|own| own.key.clone())
    }

    /// A connection without encryption.
    pub fn plain<IO>(&self, io: IO) -> Stream<IO> {
        Stream::plain(io, self.shared.connections.add(Peer::Unsecured, Vec::new()))
    }

    /// The server's side of an encrypted connection.
    ///
    /// # Errors
    /// If the handshake fails.
    pub async fn accept<IO: AsyncRead + AsyncWrite + Unpin>(
        &self,
        io: IO,
        protocol: Protocol,
    ) -> io::Result<Stream<IO>> {
        let current = self.current();
        let [http1, http2] =
            current.as_ref().and_then(|current| current.servers.as_ref()).ok_or_else(no_certificate)?;
        let config = match protocol {
            // Redis clients don't ask what is spoken.
            Protocol::Http1 | Protocol::Redis => http1,
            Protocol::Http2 => http2,
        };
        let stream = TlsAcceptor::from(config.clone()).accept(Socket::new(io)).await?;
        self.checked(TlsStream::Server(stream))
    }

    /// The client's side of an encrypted connection.
    ///
    /// # Errors
    /// If the handshake fails, or somebody else answers.
    pub async fn connect<IO: AsyncRead + AsyncWrite + Unpin>(
        &self,
        io: IO,
        expected: &Expected,
    ) -> io::Result<Stream<IO>> {
        let current = self.current().ok_or_else(no_certificate)?;
        // Nobody looks at the name: see `Verifier`.
        let name = ServerName::try_from("ringleader").map_err(io::Error::other)?;
        let stream =
            TlsConnector::from(current.client.clone()).connect(name, Socket::new(io)).await.map_err(explain)?;
        let stream = self.checked(TlsStream::Client(stream))?;
        if !expected.includes(stream.peer().identity()) {
            let found = stream.peer().identity().map(Identity::to_string).unwrap_or_default();
            return Err(io::Error::new(
                io::ErrorKind::HostUnreachable,
                format!("expected {expected}, but {found} answers"),
            ));
        }
        Ok(stream)
    }

    /// After a handshake: notes who the other side is.
    fn checked<IO>(&self, stream: TlsStream<Socket<IO>>) -> io::Result<Stream<IO>> {
        let chain: Vec<CertificateDer<'static>> = match stream.get_ref().1.peer_certificates() {
            Some(chain) => chain.iter().map(|certificate| certificate.clone().into_owned()).collect(),
            None => Vec::new(),
        };
        let refused = |error: rustls::Error| io::Error::new(io::ErrorKind::PermissionDenied, error);
        let peer_now = || match (chain.is_empty(), self.current()) {
            (true, _) => Ok(Peer::Anonymous),
            (false, None) => Err(no_certificate()),
            (false, Some(current)) => {
                let Certificate { identity, issued_s, expires_s, .. } =
                    current.verifier.check_now(&chain).map_err(refused)?;
                Ok(identity.map_or(Peer::Anonymous, |identity| Peer::Certified { identity, issued_s, expires_s }))
            }
        };
        let place = self.shared.connections.add(peer_now()?, chain.clone());
        // The trust may have changed before the connection was listed.
        peer_now()?;
        Ok(Stream::encrypted(stream, place))
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let certificate = self.certificate();
        f.debug_struct("Credentials").field("certificate", &certificate).finish_non_exhaustive()
    }
}

fn no_certificate() -> io::Error {
    io::Error::new(io::ErrorKind::Unsupported, "this process has no certificate")
}

/// Lets libraries that open connections of their own use the same cryptography.
pub fn share_provider() {
    let _done_before = CryptoProvider::clone(&provider()).install_default();
}

#[allow(deprecated, reason = "the others need a C compiler and cmake; rustls only misses post-quantum keys here")]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: OnceLock<Arc<CryptoProvider>> = OnceLock::new();
    let create = || {
        let mut provider = rustls::crypto::ring::default_provider();
        // The fastest cipher comes first. It is as strong as the keys of the certificates.
        provider.cipher_suites.sort_by_key(|suite| suite.suite() != rustls::CipherSuite::TLS13_AES_128_GCM_SHA256);
        // The same for the key exchange: a client begins with the first one.
        provider.kx_groups.sort_by_key(|group| group.name() != rustls::NamedGroup::X25519);
        Arc::new(provider)
    };
    PROVIDER.get_or_init(create).clone()
}

fn for_rustls(key: &PrivateKey, chain: &[Bytes]) -> (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>) {
    let chain = chain.iter().map(|certificate| CertificateDer::from(certificate.to_vec())).collect();
    (chain, PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key.pkcs8().to_vec())))
}

fn client_config(verifier: &Verifier, own: Option<(&PrivateKey, &[Bytes])>) -> Result<Arc<ClientConfig>, Error> {
    // A server of rustls insists on P-384 if it is offered. That costs a round trip, and several times the rest of a handshake.
    let mut provider = CryptoProvider::clone(&verifier.provider);
    provider.kx_groups.retain(|group| group.name() != rustls::NamedGroup::secp384r1);
    let builder = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier.clone()));
    let mut config = match own {
        Some((key, chain)) => {
            let (chain, key) = for_rustls(key, chain);
            builder.with_client_auth_cert(chain, key)?
        }
        None => builder.with_no_client_auth(),
    };
    // Connections last long. Without resumption, each handshake checks the certificates.
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

fn server_config(
    verifier: &Verifier,
    key: &PrivateKey,
    chain: &[Bytes],
    protocol: Protocol,
) -> Result<Arc<ServerConfig>, Error> {
    let (chain, key) = for_rustls(key, chain);
    let mut config = ServerConfig::builder_with_provider(verifier.provider.clone())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(Arc::new(verifier.clone()))
        .with_single_cert(chain, key)?;
    config.send_tls13_tickets = 0;
    config.alpn_protocols = vec![match protocol {
        Protocol::Http1 | Protocol::Redis => b"http/1.1".to_vec(),
        Protocol::Http2 => b"h2".to_vec(),
    }];
    Ok(Arc::new(config))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Authority, Request, now_s};
    use std::time::Duration;
    use types::{ClusterId, NodeId};

    /// Guards against a new default of rustls that makes reconnections so expensive that they prolong an overload.
    #[tokio::test]
    async fn a_handshake_takes_one_round_trip_and_the_fastest_key_exchange() {
        let (authority, key) = (Authority::create(ClusterId(7), now_s()).unwrap(), PrivateKey::generate().unwrap());
        let (identity, valid) = (&Identity::Node(NodeId(1)), Duration::from_secs(1000));
        let request = Request { identity, public_key: key.public_key(), hosts: &[], valid };
        let root = Bytes::from(authority.certificate().to_vec());
        let chain = vec![authority.sign(&request, now_s()).unwrap().into(), root.clone()];
        let credentials = Credentials::default();
        credentials.install(Trust { authorities: vec![root], ..Trust::default() }, key, chain).unwrap();

        let (near, far) = tokio::io::duplex(1 << 16);
        let connector = TlsConnector::from(credentials.current().unwrap().client.clone());
        let connecting = connector.connect(ServerName::try_from("ringleader").unwrap(), near);
        let (_accepted, connected) = tokio::join!(credentials.accept(far, Protocol::Http2), connecting);
        let (_, connection) = connected.unwrap().into_inner();
        assert_eq!(connection.negotiated_key_exchange_group().unwrap().name(), rustls::NamedGroup::X25519);
        assert_eq!(connection.handshake_kind(), Some(rustls::HandshakeKind::Full));
    }
}
