//! Changes of the cluster's [`Security`](crate::Security).

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The SHA-256 of a join token's secret.
pub type JoinTokenHash = [u8; 32];

/// An authority's certificate, DER-encoded, and its private key in the format PKCS #8.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthorityKeys {
    pub certificate: Bytes,
    pub key: Bytes,
}

/// The key must not appear in logs.
impl fmt::Debug for AuthorityKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "AuthorityKeys")
    }
}

/// A change. All times are wall-clock times since 1970.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SecurityOrder {
    /// Gives the cluster its first authority. `accepts_plain`: the cluster is already running, and is moved to TLS step by step.
    Begin {
        authority: AuthorityKeys,
        accepts_plain: bool,
    },
    /// From now on, all connections must be encrypted.
    RequireEncryption,
    AddAuthority(AuthorityKeys),
    UseNewAuthority,
    DropOldAuthority,
    /// Refuses all certificates of an identity, such as `node/7`, that were issued up to this time.
    Revoke {
        identity: String,
        until_s: u64,
    },
    CreateToken {
        hash: JoinTokenHash,
        uses_max: u32,
        expires_ms: u64,
        now_ms: u64,
    },
    /// Admits a host, if the token is valid.
    Redeem {
        hash: JoinTokenHash,
        host: String,
        now_ms: u64,
    },
}
