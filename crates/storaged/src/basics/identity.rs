//! P20 (node registration): the identity of a data directory is its cluster, its node ID, and how often it was started.
//!
//! Each start is counted on disk before the node registers. The boot nonce is not stored: it tells apart two processes that
//! run on copies of one directory.

use crate::basics::error::Error;
use bytes::Bytes;
use daemon::DataDirectory;
use serde::{Deserialize, Serialize};
use types::{BootId, BootNonce, ClusterId, DirectoryKey, Epoch, Incarnation, NodeId};

const FILE: &str = "identity";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Identity {
    /// [`ClusterId::NONE`] before the first registration, and then `node` is 0.
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    /// The number of this start.
    pub(crate) incarnation: Incarnation,
    /// Drawn at random for this start.
    pub(crate) boot_nonce: BootNonce,
    /// Drawn at random for this directory.
    pub(crate) key: DirectoryKey,
}

/// The identity of this start of the node, once the viewleaders have accepted it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct AcceptedIdentity {
    pub(crate) cluster: ClusterId,
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    /// P11 (one content per term and seq): the epoch at which this start was first accepted. The node takes over only terms
    /// after it.
    pub(crate) accepted_at: Epoch,
    pub(crate) boot: BootId,
}

impl AcceptedIdentity {
    pub(crate) fn cluster_bytes(&self) -> Bytes {
        wire::convert::cluster_to_wire(self.cluster)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct IdentityFile {
    /// 32 hexadecimal digits, because JSON numbers are too short.
    cluster: String,
    node: u64,
    incarnation: u64,
    /// 0 if the directory was created by a version without keys.
    #[serde(default)]
    key: u64,
}

impl Identity {
    /// Reads the directory's identity and counts this start, durably.
    ///
    /// # Errors
    /// [`Error::Identity`], [`Error::Daemon`]; [`Error::System`] without a random source.
    pub(crate) fn begin(directory: &DataDirectory) -> Result<Identity, Error> {
        let identity = Identity::next(directory)?;
        identity.write(directory)?;
        Ok(identity)
    }

    /// The identity that the next start would have.
    ///
    /// # Errors
    /// As [`Identity::begin`].
    pub(crate) fn next(directory: &DataDirectory) -> Result<Identity, Error> {
        let draw = || {
            getrandom::u64()
                .map_err(|error| Error::System { action: "draw a random number", reason: error.to_string() })
        };
        let before = match directory.read_small(FILE)? {
            None => IdentityFile { cluster: ClusterId::NONE.to_string(), node: 0, incarnation: 0, key: 0 },
            Some(content) => parse(directory, &content)?,
        };
        let wrong = |reason: String| Error::Identity { path: directory.path().join(FILE), reason };
        let cluster = u128::from_str_radix(&before.cluster, 16)
            .map_err(|error| wrong(format!("`{}` is not a cluster ID: {error}", before.cluster)))?;
        if (cluster == 0) != (before.node == 0) {
            return Err(wrong("it must have both a cluster and a node ID, or neither".to_owned()));
        }
        Ok(Identity {
            cluster: ClusterId(cluster),
            node: NodeId(before.node),
            incarnation: Incarnation(
                before.incarnation.checked_add(1).ok_or_else(|| wrong("the start count is impossible".to_owned()))?,
            ),
            boot_nonce: BootNonce(draw()?),
            key: DirectoryKey(if before.key == 0 { draw()?.max(1) } else { before.key }),
        })
    }

    pub(crate) fn has_joined(&self) -> bool {
        self.node != NodeId(0)
    }

    /// Writes that the directory belongs to `node` of `cluster`.
    ///
    /// # Errors
    /// [`Error::Daemon`].
    pub(crate) fn join(self, directory: &DataDirectory, cluster: ClusterId, node: NodeId) -> Result<Identity, Error> {
        let joined = Identity { cluster, node, ..self };
        joined.write(directory)?;
        Ok(joined)
    }

    pub(crate) fn write(&self, directory: &DataDirectory) -> Result<(), Error> {
        let kept = IdentityFile {
            cluster: self.cluster.to_string(),
            node: self.node.0,
            incarnation: self.incarnation.0,
            key: self.key.0,
        };
        let mut content = serde_json::to_vec(&kept).map_err(|error| Error::Bug(error.to_string()))?;
        content.push(b'\n');
        Ok(directory.write_small(FILE, &content)?)
    }
}

fn parse(directory: &DataDirectory, content: &[u8]) -> Result<IdentityFile, Error> {
    serde_json::from_slice(content)
        .map_err(|error| Error::Identity { path: directory.path().join(FILE), reason: error.to_string() })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards P20 (node registration) against two starts with one incarnation, and against a nonce that copies share.
    #[test]
    fn each_start_has_its_own_incarnation_and_nonce() {
        let root = tempfile::tempdir().unwrap();
        let directory = DataDirectory::open(root.path()).unwrap();
        let first = Identity::begin(&directory).unwrap();
        assert_eq!((first.incarnation, first.has_joined()), (Incarnation(1), false));
        let joined = first.join(&directory, ClusterId(0xabc), NodeId(7)).unwrap();
        assert_eq!(joined.boot_nonce, first.boot_nonce);
        let second = Identity::begin(&directory).unwrap();
        assert_eq!((second.cluster, second.node, second.incarnation), (ClusterId(0xabc), NodeId(7), Incarnation(2)));
        assert_ne!(second.boot_nonce, first.boot_nonce);
        assert_eq!(second.key, first.key);
    }

    /// Guards against a damaged identity file that makes the directory look fresh.
    #[test]
    fn a_malformed_identity_file_is_refused() {
        let root = tempfile::tempdir().unwrap();
        let directory = DataDirectory::open(root.path()).unwrap();
        for content in [
            &b"{}"[..],
            br#"{"cluster":"xyz","node":1,"incarnation":1}"#,
            br#"{"cluster":"0","node":1,"incarnation":1}"#,
            br#"{"cluster":"1","node":1,"incarnation":1,"more":2}"#,
            br#"{"cluster":"1","node":1,"incarnation":18446744073709551615}"#,
        ] {
            directory.write_small(FILE, content).unwrap();
            let error = Identity::begin(&directory).unwrap_err();
            assert!(matches!(error, Error::Identity { .. }), "{error}");
        }
    }
}
