//! Encrypted connections between the parts of a cluster.
//!
//! Each cluster has an authority of its own, which signs the certificates of its viewleaders, storage nodes, hosts and users.
//! A certificate names its holder with a URI such as `ringleader://CLUSTER/node/7`. Names of machines don't matter to the
//! cluster. They are in the certificates of servers for the sake of browsers and curl.
//!
//! - [`Authority`] signs certificates. The viewleaders keep it.
//! - [`Credentials`] are what a process shows to others, and whom it trusts. They can be replaced at any time: new connections
//!   use the new ones, and open connections end if the other side is not trusted any more.
//! - [`Stream`] is a connection, encrypted or not, whose other side is known: see [`Peer`].
//! - [`JoinToken`] lets a new host find out that it talks to the right cluster, and the cluster that it may join.
//! - [`CertificateFiles`] are an operator's own certificates, for programs that can't use those of the cluster.
//! - [`TenantAuthority`] signs such certificates for the tenants of etcd fronts.
//!
//! This is the only crate that knows rustls and X.509. All connections use TLS 1.3.

mod authority;
mod certificate;
mod clock;
mod credentials;
mod credentials_file;
mod error;
mod expected;
mod files;
mod identity;
mod join_token;
mod open_connections;
mod peer;
mod pem;
mod private_key;
mod refusal;
mod socket;
mod stream;
mod tenant_authority;
mod verifier;

pub use authority::{Authority, Request};
pub use certificate::{Certificate, fingerprint};
pub use clock::{CLOCKS_DIFFER_MAX, KnownTime, now_s};
pub use credentials::{Credentials, Protocol, share_provider};
pub use credentials_file::CredentialsFile;
pub use error::Error;
pub use expected::Expected;
pub use files::{CertificateFiles, FileAcceptor};
pub use identity::{Identity, check_user_name};
pub use join_token::JoinToken;
pub use peer::Peer;
pub use private_key::PrivateKey;
pub use refusal::certificate_refusal;
pub use stream::Stream;
pub use tenant_authority::{Holder, Issued, TenantAuthority};
