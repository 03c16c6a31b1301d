//! A cluster's certificate authority.

use crate::clock::CLOCKS_DIFFER_MAX;
use crate::identity::{AUTHORITY, Identity};
use crate::{CredentialsFile, Error, PrivateKey};
use bytes::Bytes;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SerialNumber, SignatureAlgorithm,
};
use rustls::pki_types::PrivatePkcs8KeyDer;
use std::net::IpAddr;
use std::time::Duration;
use time::OffsetDateTime;
use types::{ClusterId, Trust};

/// Ten years. `dhtctl cert rotate` replaces the authority at any time.
const VALID: Duration = Duration::from_secs(3650 * 24 * 3600);
/// The length of a public key: a tag and two coordinates.
const PUBLIC_KEY_BYTES: usize = 65;

/// The certificate that everybody trusts, and the key that signs all others.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Authority {
    cluster: ClusterId,
    certificate: Vec<u8>,
    key: PrivateKey,
}

/// What a new certificate should say.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    pub identity: &'a Identity,
    /// See [`PrivateKey::public_key`].
    pub public_key: &'a [u8],
    /// IP addresses and names under which browsers and curl reach the holder.
    pub hosts: &'a [String],
    pub valid: Duration,
}

/// rcgen asks for the holder's public key in this form.
struct HolderKey<'a>(&'a [u8]);

impl PublicKeyData for HolderKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl Authority {
    /// A new authority for a cluster.
    ///
    /// # Errors
    /// [`Error::Random`], [`Error::Signing`].
    pub fn create(cluster: ClusterId, now_s: u64) -> Result<Authority, Error> {
        let key = PrivateKey::generate()?;
        let mut params = params(cluster)?;
        params.not_before = moment(now_s, -1, CLOCKS_DIFFER_MAX);
        params.not_after = moment(now_s, 1, VALID);
        let certificate = params.self_signed(&signing_key(&key)?)?.der().to_vec();
        Ok(Authority { cluster, certificate, key })
    }

    /// An authority that was created before.
    ///
    /// # Errors
    /// [`Error::Certificate`], [`Error::Key`].
    pub fn from_parts(certificate: &[u8], key: &[u8]) -> Result<Authority, Error> {
        let read = crate::Certificate::read(certificate)?;
        if read.identity.is_some() {
            return Err(Error::Certificate);
        }
        Ok(Authority { cluster: read.cluster, certificate: certificate.to_vec(), key: PrivateKey::from_pkcs8(key)? })
    }

    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The authority's own certificate, DER-encoded.
    pub fn certificate(&self) -> &[u8] {
        &self.certificate
    }

    pub fn key(&self) -> &PrivateKey {
        &self.key
    }

    /// Signs a certificate. Returns its DER encoding.
    ///
    /// # Errors
    /// [`Error::PublicKey`], [`Error::Random`], [`Error::Signing`].
    pub fn sign(&self, request: &Request<'_>, now_s: u64) -> Result<Vec<u8>, Error> {
        if request.public_key.len() != PUBLIC_KEY_BYTES || request.public_key.first() != Some(&4) {
            return Err(Error::PublicKey);
        }
        let mut params = holder(&request.identity.to_string(), request.hosts, request.valid, now_s)?;
        params.subject_alt_names.insert(0, SanType::URI(request.identity.uri(self.cluster).try_into()?));
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let issuer = Issuer::new(self::params(self.cluster)?, signing_key(&self.key)?);
        Ok(params.signed_by(&HolderKey(request.public_key), &issuer)?.der().to_vec())
    }
}

impl Authority {
    /// First credentials for somebody who trusts only this authority, with a new key.
    ///
    /// # Errors
    /// [`Error::Random`], [`Error::Signing`].
    pub fn credentials(&self, identity: &Identity, valid: Duration, now_s: u64) -> Result<CredentialsFile, Error> {
        let key = PrivateKey::generate()?;
        let certificate = self.sign(&Request { identity, public_key: key.public_key(), hosts: &[], valid }, now_s)?;
        let authority = Bytes::from(self.certificate.clone());
        let trust = Trust { authorities: vec![authority.clone()], ..Trust::default() };
        Ok(CredentialsFile::new(&trust, &key, &[certificate.into(), authority]))
    }
}

/// What all certificates have that are no authority's.
pub(crate) fn holder(name: &str, hosts: &[String], valid: Duration, now_s: u64) -> Result<CertificateParams, Error> {
    let mut serial = [0; 16];
    ring::rand::SecureRandom::fill(&ring::rand::SystemRandom::new(), &mut serial).map_err(|_| Error::Random)?;
    let mut params = CertificateParams::default();
    for host in hosts {
        params.subject_alt_names.push(match host.parse::<IpAddr>() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) => SanType::DnsName(host.as_str().try_into()?),
        });
    }
    params.not_before = moment(now_s, -1, CLOCKS_DIFFER_MAX);
    params.not_after = moment(now_s, 1, valid);
    params.serial_number = Some(SerialNumber::from(serial.to_vec()));
    params.distinguished_name = common_name(name);
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

/// The same for all authorities of a cluster, except for the time.
fn params(cluster: ClusterId) -> Result<CertificateParams, Error> {
    let mut params = CertificateParams::default();
    params.subject_alt_names = vec![SanType::URI(format!("ringleader://{cluster}/{AUTHORITY}").try_into()?)];
    params.distinguished_name = common_name(&format!("Ringleader {cluster}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
    Ok(params)
}

pub(crate) fn common_name(name: &str) -> DistinguishedName {
    let mut distinguished_name = DistinguishedName::new();
    distinguished_name.push(DnType::CommonName, name);
    distinguished_name
}

pub(crate) fn signing_key(key: &PrivateKey) -> Result<KeyPair, Error> {
    Ok(KeyPair::from_pkcs8_der_and_sign_algo(&PrivatePkcs8KeyDer::from(key.pkcs8()), &PKCS_ECDSA_P256_SHA256)?)
}

/// A time before or after `now_s`.
pub(crate) fn moment(now_s: u64, direction: i64, distance: Duration) -> OffsetDateTime {
    let seconds = i64::try_from(now_s).unwrap_or(i64::MAX).saturating_add(direction * distance.as_secs() as i64);
    OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH)
}
