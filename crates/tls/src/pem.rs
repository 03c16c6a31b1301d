//! The text form of keys and certificates, which curl and browsers read, too.

use crate::{Error, PrivateKey};
use bytes::Bytes;
use pem::{EncodeConfig, LineEnding, Pem};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};

pub(crate) fn certificates<'a>(certificates: impl IntoIterator<Item = &'a Bytes>) -> String {
    certificates.into_iter().map(|certificate| block("CERTIFICATE", certificate)).collect()
}

pub(crate) fn private_key(key: &PrivateKey) -> String {
    block("PRIVATE KEY", key.pkcs8())
}

fn block(label: &str, content: &[u8]) -> String {
    pem::encode_config(&Pem::new(label, content), EncodeConfig::new().set_line_ending(LineEnding::LF))
}

/// # Errors
/// [`Error::Certificate`].
pub(crate) fn read_certificates(text: &str) -> Result<Vec<Bytes>, Error> {
    let read = |certificate: Result<CertificateDer<'_>, _>| certificate.map(|der| Bytes::from(der.to_vec()));
    CertificateDer::pem_slice_iter(text.as_bytes()).map(read).collect::<Result<_, _>>().map_err(|_| Error::Certificate)
}

/// # Errors
/// [`Error::Key`].
pub(crate) fn read_private_key(text: &str) -> Result<PrivateKey, Error> {
    let key = PrivatePkcs8KeyDer::from_pem_slice(text.as_bytes()).map_err(|_| Error::Key)?;
    PrivateKey::from_pkcs8(key.secret_pkcs8_der())
}
