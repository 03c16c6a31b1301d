//! Checks the certificates of others during the handshake, and again when the trust changes.

use crate::clock::{Clock, KnownTime};
use crate::{Certificate, Identity, fingerprint};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible, RootCertStore, SignatureScheme,
};
use std::sync::Arc;
use std::time::Duration;
use types::Trust;

/// Which authorities sign for the cluster.
#[derive(Clone, Debug)]
pub(crate) enum Roots {
    Trusted(Arc<Trust>, RootCertStore),
    /// A new host knows only the SHA-256 of the authority's certificate. The server shows the rest.
    Fingerprint([u8; 32]),
}

#[derive(Clone, Debug)]
pub(crate) struct Verifier {
    pub(crate) roots: Roots,
    pub(crate) provider: Arc<CryptoProvider>,
    pub(crate) clock: Clock,
    /// When the own certificate was issued, in seconds since 1970; 0 without one.
    pub(crate) own_issued_s: u64,
}

impl Verifier {
    /// # Errors
    /// If a certificate of the authorities is malformed.
    pub(crate) fn new(trust: Arc<Trust>, provider: Arc<CryptoProvider>, clock: Clock) -> Result<Verifier, Error> {
        let mut roots = RootCertStore::empty();
        for authority in &trust.authorities {
            roots.add(CertificateDer::from(authority.to_vec()))?;
        }
        Ok(Verifier { roots: Roots::Trusted(trust, roots), provider, clock, own_issued_s: 0 })
    }

    /// Checks signature, time, revocation and form. `chain` begins with the certificate to check.
    ///
    /// # Errors
    /// The reason why it is refused.
    pub(crate) fn check(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> Result<Certificate, Error> {
        let (end_entity, others) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        let unknown = || Error::from(CertificateError::UnknownIssuer);
        let pinned;
        let (roots, trust) = match &self.roots {
            Roots::Trusted(trust, roots) => (roots, Some(trust)),
            Roots::Fingerprint(expected) => {
                let authority = others.iter().find(|other| fingerprint(other) == *expected).ok_or_else(unknown)?;
                let mut roots = RootCertStore::empty();
                roots.add(authority.clone().into_owned())?;
                pinned = roots;
                (&pinned, None)
            }
        };
        let algorithms = self.provider.signature_verification_algorithms.all;
        let parsed = ParsedCertificate::try_from(end_entity)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, roots, others, now, algorithms)?;
        let certificate = Certificate::read(end_entity).map_err(|_| CertificateError::BadEncoding)?;
        let identity = certificate.identity.as_ref().ok_or(CertificateError::BadEncoding)?;
        let revoked_until = trust.and_then(|trust| trust.revoked.get(&identity.to_string()));
        if revoked_until.is_some_and(|until| certificate.issued_s <= *until) {
            return Err(CertificateError::Revoked.into());
        }
        Ok(certificate)
    }

    /// As [`Verifier::check`], now. If the time is in doubt, the certificate must be valid whatever it is.
    pub(crate) fn check_now(&self, chain: &[CertificateDer<'_>]) -> Result<Certificate, Error> {
        let check_at = |time_s| self.check(chain, UnixTime::since_unix_epoch(Duration::from_secs(time_s)));
        let KnownTime { possible_s, cut_off_s } = self.clock.now();
        let (earliest_s, latest_s) = possible_s.into_inner();
        let mut checked = check_at(earliest_s);
        if earliest_s != latest_s {
            checked = check_at(latest_s).and(checked);
        }
        let is_servers = |it: &Certificate| matches!(it.identity, Some(Identity::Viewleader(_) | Identity::Node(_)));
        let check_cut_off = |own_s: u64| {
            // A clock that shows a time before either certificate was signed is behind.
            let issued_s = Certificate::read(chain.first()?).ok()?.issued_s.max(self.own_issued_s);
            check_at(own_s.max(issued_s)).ok().filter(is_servers)
        };
        checked.or_else(|refusal| cut_off_s.and_then(check_cut_off).ok_or(refusal))
    }

    /// As [`Verifier::check`], for an open connection. Its certificate was valid at the handshake, so of the dates, only a
    /// certain expiry counts. Otherwise a renewal during a jump of the clocks would end the connections that tell the time.
    pub(crate) fn check_open(&self, chain: &[CertificateDer<'_>], issued_s: u64) -> Result<Certificate, Error> {
        let time_s = self.clock.now().earliest_s().max(issued_s);
        self.check(chain, UnixTime::since_unix_epoch(Duration::from_secs(time_s)))
    }

    fn check_handshake(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> Result<Certificate, Error> {
        let chain: Vec<CertificateDer<'_>> = std::iter::once(end_entity).chain(intermediates).cloned().collect();
        self.check_now(&chain)
    }

    fn check_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.provider.signature_verification_algorithms)
    }
}

/// There is no TLS 1.2 here.
fn too_old() -> Error {
    PeerIncompatible::SupportedVersionsExtensionRequired.into()
}

/// The name of the machine does not matter: the certificate tells who the server is.
impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let certificate = self.check_handshake(end_entity, intermediates)?;
        match certificate.identity.is_some_and(|identity| identity.may_serve()) {
            true => Ok(ServerCertVerified::assertion()),
            false => Err(CertificateError::ApplicationVerificationFailure.into()),
        }
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(too_old())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Clients may have no certificate. Each service decides what it does for them.
impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check_handshake(end_entity, intermediates).map(|_| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(too_old())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.check_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
