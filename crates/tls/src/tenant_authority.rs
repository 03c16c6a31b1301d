//! The authority for the tenants of etcd fronts. Their programs renew no certificates, so it is not the cluster's own, and it
//! is never rotated.

use crate::authority::{common_name, holder, moment, signing_key};
use crate::certificate::{COMMON_NAME, UNIT_NAME, fingerprint, subject};
use crate::clock::CLOCKS_DIFFER_MAX;
use crate::{Error, PrivateKey, pem};
use bytes::Bytes;
use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyUsagePurpose};
use ring::hmac;
use std::time::Duration;

const VALID: Duration = Duration::from_secs(100 * 365 * 24 * 3600);
/// A front issues a new certificate to itself long before.
const SERVER_VALID: Duration = Duration::from_secs(90 * 24 * 3600);

/// Its certificate and its key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TenantAuthority(pub(crate) Issued);

/// A certificate with its private key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Issued {
    pub(crate) certificate: Bytes,
    pub(crate) key: PrivateKey,
}

/// What a client's certificate says. Parts that it lacks are empty.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Holder {
    /// The common name.
    pub user: String,
    /// The organisational unit.
    pub namespace: String,
    /// The first 16 digits of the certificate's SHA-256.
    pub id: String,
}

fn id_of(bytes: &[u8]) -> String {
    fingerprint(bytes)[..8].iter().map(|byte| format!("{byte:02x}")).collect()
}

impl Holder {
    pub(crate) fn of(der: &[u8]) -> Holder {
        let [user, namespace] = [COMMON_NAME, UNIT_NAME].map(|part| subject(der, part).unwrap_or_default().to_owned());
        Holder { user, namespace, id: id_of(der) }
    }
}

impl Issued {
    pub fn holder(&self) -> Holder {
        Holder::of(&self.certificate)
    }

    pub fn certificate_pem(&self) -> String {
        pem::certificates([&self.certificate])
    }

    pub fn key_pem(&self) -> String {
        pem::private_key(&self.key)
    }
}

impl TenantAuthority {
    /// # Errors
    /// [`Error::Random`], [`Error::Signing`].
    pub fn create(now_s: u64) -> Result<TenantAuthority, Error> {
        let key = PrivateKey::generate()?;
        let mut params = params(&key);
        (params.not_before, params.not_after) = (moment(now_s, -1, CLOCKS_DIFFER_MAX), moment(now_s, 1, VALID));
        let certificate = params.self_signed(&signing_key(&key)?)?.der().to_vec().into();
        Ok(TenantAuthority(Issued { certificate, key }))
    }

    /// Reads what [`TenantAuthority::to_pem`] has written.
    ///
    /// # Errors
    /// [`Error::Certificate`], [`Error::Key`].
    pub fn from_pem(text: &str) -> Result<TenantAuthority, Error> {
        let certificate = pem::read_certificates(text)?.pop().ok_or(Error::Certificate)?;
        Ok(TenantAuthority(Issued { certificate, key: pem::read_private_key(text)? }))
    }

    /// With the private key.
    pub fn to_pem(&self) -> String {
        self.0.certificate_pem() + &self.0.key_pem()
    }

    pub fn certificate_pem(&self) -> String {
        self.0.certificate_pem()
    }

    /// A certificate for a client of a namespace.
    ///
    /// # Errors
    /// [`Error::Random`], [`Error::Signing`].
    pub fn issue(&self, namespace: &str, user: &str, valid: Duration, now_s: u64) -> Result<Issued, Error> {
        let mut params = holder(user, &[], valid, now_s)?;
        params.distinguished_name.push(DnType::OrganizationalUnitName, namespace);
        self.sign(params, ExtendedKeyUsagePurpose::ClientAuth)
    }

    pub(crate) fn issue_to_server(&self, hosts: &[String], now_s: u64) -> Result<Issued, Error> {
        self.sign(holder("Ringleader etcd front", hosts, SERVER_VALID, now_s)?, ExtendedKeyUsagePurpose::ServerAuth)
    }

    /// With a single usage, no tenant can pose as a front.
    fn sign(&self, mut holder: CertificateParams, usage: ExtendedKeyUsagePurpose) -> Result<Issued, Error> {
        holder.extended_key_usages = vec![usage];
        let (key, issuer) = (PrivateKey::generate()?, Issuer::new(params(&self.0.key), signing_key(&self.0.key)?));
        Ok(Issued { certificate: holder.signed_by(&signing_key(&key)?, &issuer)?.der().to_vec().into(), key })
    }

    /// A code that only those who have this authority can compute.
    pub fn seal(&self, message: &[u8]) -> Vec<u8> {
        hmac::sign(&self.sealing_key(), message).as_ref().to_vec()
    }

    pub fn has_sealed(&self, message: &[u8], seal: &[u8]) -> bool {
        hmac::verify(&self.sealing_key(), message, seal).is_ok()
    }

    fn sealing_key(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, self.0.key.pkcs8())
    }
}

fn params(key: &PrivateKey) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(&format!("Ringleader tenants {}", id_of(key.public_key())));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
    params
}
