//! Who holds a certificate.

use crate::Error;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;
use types::{Caller, ClusterId, NodeId};

const SCHEME: &str = "ringleader://";
/// Stands in the URI of an authority instead of an [`Identity`].
pub(crate) const AUTHORITY: &str = "authority";
const NAME_LENGTH_MAX: usize = 64;

/// The holder of a certificate. Written as `viewleader/1`, `node/7`, `host/3f…` or `user/ann`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Identity {
    /// A viewleader, by its member ID.
    Viewleader(u64),
    Node(NodeId),
    /// A machine that was admitted with a join token. It may become a viewleader, or one or more storage nodes.
    Host(String),
    User(String),
}

impl Identity {
    /// As in certificates: `ringleader://CLUSTER/node/7`.
    pub fn uri(&self, cluster: ClusterId) -> String {
        format!("{SCHEME}{cluster}/{self}")
    }

    /// The cluster and the path of a URI like that of [`Identity::uri`].
    pub(crate) fn split_uri(uri: &str) -> Option<(ClusterId, &str)> {
        let (cluster, path) = uri.strip_prefix(SCHEME)?.split_once('/')?;
        Some((ClusterId(u128::from_str_radix(cluster, 16).ok()?), path))
    }

    /// Who sends a request on a connection with this certificate.
    pub fn caller(&self) -> Caller {
        match self {
            Identity::Viewleader(member) => Caller::Viewleader(*member),
            Identity::Node(node) => Caller::Node(*node),
            Identity::User(name) => Caller::User(name.clone()),
            Identity::Host(name) => Caller::Host(name.clone()),
        }
    }

    /// How long a certificate lasts from its renewal. Servers are always there to get a new one, so a stolen one is soon
    /// worthless.
    pub fn certificate_lifetime(&self) -> Duration {
        let days = if matches!(self, Identity::Viewleader(_) | Identity::Node(_)) { 7 } else { 90 };
        Duration::from_secs(days * 24 * 3600)
    }

    /// Whether connections to a server with this certificate are accepted.
    pub(crate) fn may_serve(&self) -> bool {
        !matches!(self, Identity::User(_))
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Identity::Viewleader(member) => write!(f, "viewleader/{member}"),
            Identity::Node(node) => write!(f, "node/{}", node.0),
            Identity::Host(name) => write!(f, "host/{name}"),
            Identity::User(name) => write!(f, "user/{name}"),
        }
    }
}

impl FromStr for Identity {
    type Err = String;

    fn from_str(text: &str) -> Result<Identity, String> {
        let wrong =
            || format!("invalid identity {text:.80?}; write it as node/7, viewleader/1, host/NAME or user/NAME");
        let (kind, name) = text.split_once('/').ok_or_else(wrong)?;
        let number = || name.parse().map_err(|_| wrong());
        let name = || check_user_name(name).map(|()| name.to_owned()).map_err(|_| wrong());
        match kind {
            "viewleader" => Ok(Identity::Viewleader(number()?)),
            "node" => Ok(Identity::Node(NodeId(number()?))),
            "host" => Ok(Identity::Host(name()?)),
            "user" => Ok(Identity::User(name()?)),
            _ => Err(wrong()),
        }
    }
}

/// Checks a name that is to become part of a URI.
///
/// # Errors
/// [`Error::UserName`].
pub fn check_user_name(name: &str) -> Result<(), Error> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | '@');
    if name.is_empty() || name.len() > NAME_LENGTH_MAX || !name.chars().all(is_allowed) {
        return Err(Error::UserName(name.to_owned()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a name that turns into another identity when it is read again.
    #[test]
    fn identities_are_read_as_they_were_written() {
        let cluster = ClusterId(0xabc);
        for identity in [
            Identity::Viewleader(1),
            Identity::Node(NodeId(7)),
            Identity::Host("3f".into()),
            Identity::User("ann@x".into()),
        ] {
            let uri = identity.uri(cluster);
            let (read, path) = Identity::split_uri(&uri).unwrap();
            assert_eq!((read, path.parse()), (cluster, Ok(identity)), "{uri}");
        }
        for wrong in ["", "node", "node/", "node/x", "user/", "user/a/b", "user/a b", "root/1", "node/7/8"] {
            assert!(wrong.parse::<Identity>().is_err(), "{wrong}");
        }
    }
}
