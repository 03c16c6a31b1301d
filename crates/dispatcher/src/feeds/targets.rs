//! Which keys belong to a watch.

use client::WatchTarget;
use types::namespaces;

/// The key or the prefix.
pub fn names_of((WatchTarget::Key(names) | WatchTarget::Prefix(names)): &WatchTarget) -> &bytes::Bytes {
    names
}

/// Whether all keys of `part` belong to `whole`. Those of etcd namespaces do only if it names them.
pub fn covers(whole: &WatchTarget, part: &WatchTarget) -> bool {
    let has_namespaces = match part {
        WatchTarget::Key(key) => namespaces::contains(key),
        WatchTarget::Prefix(prefix) => namespaces::are_named_by(prefix),
    };
    match whole {
        WatchTarget::Prefix(_) if namespaces::is_secret(names_of(part)) => whole == part,
        WatchTarget::Prefix(prefix) => {
            names_of(part).starts_with(prefix) && (!has_namespaces || namespaces::are_named_by(prefix))
        }
        WatchTarget::Key(_) => whole == part,
    }
}
