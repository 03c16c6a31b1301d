//! The keys in which etcd fronts store their namespaces.
//!
//! They are ordinary keys, but together they are a log: changing one destroys a namespace, or silently undoes its writes. So tools
//! for people leave them out, and only operators may write them.

/// What they begin with. The namespace's name follows.
pub const ROOT: &str = "_etcd/{";
/// Why HTTP and Redis refuse to write them.
pub const READ_ONLY: &str =
    "keys that begin with _etcd/{ belong to etcd namespaces; change those with etcdctl or dhtctl namespace";

/// The last part of the key that says where a namespace's log ends.
pub const HEAD: &str = "}/head";
/// The authority that signs the certificates of tenants, with its private key. P40 (tenants): only operators may read it, and no
/// scan or watch of a prefix shows it.
pub const AUTHORITY: &str = "_etcd/{}/authority";
/// The names of the namespaces that were removed. Each operator may read and write it, even one who has only some namespaces.
pub const USED_NAMES: &str = "_etcd/{}/used-names";

/// Whether this is the key [`AUTHORITY`].
pub fn is_secret(key: &[u8]) -> bool {
    key == AUTHORITY.as_bytes()
}

/// Whether the key belongs to a namespace.
pub fn contains(key: &[u8]) -> bool {
    key.starts_with(ROOT.as_bytes())
}

/// Whether a prefix asks for them on purpose.
pub fn are_named_by(prefix: &[u8]) -> bool {
    prefix.starts_with(b"_etcd/") && (contains(prefix) || ROOT.as_bytes().starts_with(prefix))
}

/// Whether a list of the keys with `prefix` leaves this key out.
pub fn is_hidden(key: &[u8], prefix: &[u8]) -> bool {
    contains(key) && !are_named_by(prefix)
}
