//! Who is at the other end of a connection.

use crate::identity::Identity;
use types::Caller;

/// The other side of a connection.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Peer {
    /// Anyone, because the connection is not encrypted.
    Unsecured,
    /// The connection is encrypted, but the other side has shown no certificate.
    Anonymous,
    /// The holder of a certificate that is valid for this time, in seconds since 1970.
    Certified { identity: Identity, issued_s: u64, expires_s: u64 },
}

impl Peer {
    /// Who sends the requests on this connection.
    pub fn caller(&self) -> Caller {
        match self {
            Peer::Unsecured => Caller::Unsecured,
            Peer::Anonymous => Caller::Anonymous,
            Peer::Certified { identity, .. } => identity.caller(),
        }
    }

    pub fn identity(&self) -> Option<&Identity> {
        match self {
            Peer::Certified { identity, .. } => Some(identity),
            Peer::Unsecured | Peer::Anonymous => None,
        }
    }
}
