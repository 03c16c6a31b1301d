//! The certificate and the token that come with a call.

use client::Token as ClusterToken;
use std::net::IpAddr;
use std::sync::Arc;
use tls::Holder;
use types::access::TokenHash;

/// The beginning of the tokens that a namespace's own users get.
pub(crate) const LOGIN_PREFIX: &str = "ns.";

#[derive(Clone, Debug)]
pub(crate) struct Sender {
    pub(crate) address: IpAddr,
    pub(crate) certificate: Certificate,
    pub(crate) token: AuthToken,
}

/// It belongs to the connection. The handshake has checked its signature.
#[derive(Clone, Debug)]
pub(crate) enum Certificate {
    Missing {
        is_encrypted: bool,
    },
    /// At a namespace's own port, only the common name counts.
    Named(Arc<str>),
    /// At the port for tenants.
    OfTenant(Arc<Holder>),
}

#[derive(Clone, Debug)]
pub(crate) enum AuthToken {
    Missing,
    /// `None` if it is malformed.
    OfCluster(Option<TokenHash>),
    OfLogin(String),
}

pub(crate) fn hash_of_cluster_token(text: &str) -> Option<TokenHash> {
    ClusterToken::parse(text).ok().map(|token| token.hash())
}

impl Sender {
    /// The cluster's users don't exist for a tenant.
    pub(crate) fn with_token(&self, text: Option<&str>) -> Sender {
        let token = match text {
            None => AuthToken::Missing,
            Some(text) if self.is_tenant() || text.starts_with(LOGIN_PREFIX) => AuthToken::OfLogin(text.to_owned()),
            Some(text) => AuthToken::OfCluster(hash_of_cluster_token(text)),
        };
        Sender { address: self.address, certificate: self.certificate.clone(), token }
    }

    pub(crate) fn is_tenant(&self) -> bool {
        matches!(self.certificate, Certificate::OfTenant(_))
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        !matches!(self.certificate, Certificate::Missing { is_encrypted: false })
    }

    pub(crate) fn common_name(&self) -> Option<&str> {
        match &self.certificate {
            Certificate::Missing { .. } => None,
            Certificate::Named(name) => Some(name),
            Certificate::OfTenant(holder) => Some(&holder.user),
        }
    }
}
