//! etcd's API: the front that serves it, and the namespaces behind it.

mod credentials;
pub(crate) mod front;
pub(crate) mod namespace;
