//! Says in plain words why a server or a client was not trusted.

use rustls::{CertificateError, Error, InvalidMessage};
use std::io;

/// Other errors stay as they are.
pub(crate) fn explain(error: io::Error) -> io::Error {
    let why = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature)) => {
            "the server belongs to another cluster than your token or certificate, or the cluster's authority was replaced; \
             ask an operator for the new fingerprint (dhtctl cert show)"
        }
        Some(Error::InvalidCertificate(CertificateError::Revoked)) => "the server's certificate was revoked",
        Some(Error::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. })) => {
            "the server's certificate has expired; compare the clocks of both machines"
        }
        Some(Error::InvalidCertificate(
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. },
        )) => "the server's certificate is not valid yet; compare the clocks of both machines",
        Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
            let why = "the server doesn't encrypt, but your token or certificate is that of an encrypted cluster";
            return io::Error::new(error.kind(), why);
        }
        _ => return error,
    };
    io::Error::new(io::ErrorKind::PermissionDenied, why)
}

/// Why a client's certificate was refused; `None` if the handshake has failed for another reason.
pub fn certificate_refusal(error: &io::Error) -> Option<&'static str> {
    let Error::InvalidCertificate(why) = error.get_ref()?.downcast_ref::<Error>()? else { return None };
    Some(match why {
        CertificateError::Revoked => "the client's certificate was revoked",
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => "the client's certificate has expired",
        _ => "the client's certificate is not valid in this cluster",
    })
}
