//! Which keys belong to a watch.

use client::WatchTarget;
use types::namespaces;

/// Whether all keys of `part` belong to `whole`. Those of etcd namespaces do only if it names them.
pub fn covers(whole: &WatchTarget, part: &WatchTarget) -> bool {
    let has_namespaces = match part {
        WatchTarget::Key(key) => namespaces::contains(key),
        WatchTarget::Prefix(prefix) => namespaces::are_named_by(prefix),
    };
    match whole {
        WatchTarget::Prefix(_) if namespaces::is_secret(part.names()) => whole == part,
        WatchTarget::Prefix(prefix) => {
            part.names().starts_with(prefix) && (!has_namespaces || namespaces::are_named_by(prefix))
        }
        WatchTarget::Key(_) => whole == part,
    }
}
