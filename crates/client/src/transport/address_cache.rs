//! Remembers the addresses of a cluster's servers in a file, for processes that start while no viewleader answers.
//!
//! There is one file per list of given addresses. It is only a hint: it may be missing, damaged or outdated, and
//! failures to write it are ignored. The caller must check that the same cluster still answers at an address.

use super::server_list::Server;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use types::{ClusterId, Position};

const FIRST_LINE: &str = "ringleader addresses 1";
/// Files of other programs may be large.
const FILE_BYTES_MAX: u64 = 64 << 10;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct KnownAddresses {
    pub(crate) cluster: ClusterId,
    pub(crate) viewleaders: Vec<String>,
    pub(crate) storage_nodes: Vec<String>,
}

#[derive(Debug)]
pub(crate) struct AddressCache {
    path: PathBuf,
}

impl AddressCache {
    /// The file in `directory` for this list of given servers, in any order.
    pub(crate) fn new(directory: &Path, given: &[Server]) -> AddressCache {
        let mut addresses: Vec<&str> = given.iter().map(|server| server.address.as_str()).collect();
        addresses.sort_unstable();
        // The SHA-1 makes a valid file name of any list.
        let name = Position::of_key(addresses.join(",").as_bytes()).to_string();
        AddressCache { path: directory.join(name) }
    }

    /// `None` if there is no usable file.
    pub(crate) fn load(&self) -> Option<KnownAddresses> {
        let mut text = String::new();
        File::open(&self.path).ok()?.take(FILE_BYTES_MAX).read_to_string(&mut text).ok()?;
        parse(&text)
    }

    /// Replaces the file, unless it has this content already.
    pub(crate) fn store(&self, known: &KnownAddresses) {
        if self.load().as_ref() == Some(known) {
            return;
        }
        if let Err(error) = self.write(&format(known)) {
            tracing::debug!(path = %self.path.display(), %error, "can't remember the cluster's addresses");
        }
    }

    fn write(&self, text: &str) -> io::Result<()> {
        if let Some(directory) = self.path.parent() {
            DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        }
        // Written beside the file and renamed, so that other processes never see half of it.
        let new = self.path.with_extension(format!("{}.new", std::process::id()));
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&new)?;
        let renamed = file.write_all(text.as_bytes()).and_then(|()| std::fs::rename(&new, &self.path));
        if renamed.is_err() {
            std::fs::remove_file(&new)?;
        }
        renamed
    }
}

pub(crate) fn format(known: &KnownAddresses) -> String {
    let mut text = format!("{FIRST_LINE}\ncluster {}\n", known.cluster);
    known.viewleaders.iter().for_each(|address| text.push_str(&format!("viewleader {address}\n")));
    known.storage_nodes.iter().for_each(|address| text.push_str(&format!("storage {address}\n")));
    text
}

pub(crate) fn parse(text: &str) -> Option<KnownAddresses> {
    let mut lines = text.strip_suffix('\n')?.lines();
    if lines.next()? != FIRST_LINE {
        return None;
    }
    let cluster = u128::from_str_radix(lines.next()?.strip_prefix("cluster ")?, 16).ok()?;
    let mut known = KnownAddresses { cluster: ClusterId(cluster), viewleaders: Vec::new(), storage_nodes: Vec::new() };
    for line in lines {
        match line.split_once(' ')? {
            ("viewleader", address) => known.viewleaders.push(address.to_owned()),
            ("storage", address) => known.storage_nodes.push(address.to_owned()),
            _ => return None,
        }
    }
    Some(known)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;
    use wire::Connector;

    fn known() -> KnownAddresses {
        KnownAddresses {
            cluster: ClusterId(7),
            viewleaders: vec!["a:1".to_owned()],
            storage_nodes: vec!["b:1".to_owned(), "b:2".to_owned()],
        }
    }

    /// Guards against a damaged file that is used, and against one that other users can read.
    #[tokio::test]
    async fn only_a_complete_file_is_used() {
        let directory = tempfile::tempdir().unwrap();
        let given = ["a:1", "c:1"].map(|address| Server::new(address, &Connector::default()).unwrap());
        let cache = AddressCache::new(&directory.path().join("new"), &given);
        assert_eq!(cache.load(), None);
        cache.store(&known());
        assert_eq!(cache.load(), Some(known()));
        let mode = std::fs::metadata(&cache.path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let [first, second] = given;
        assert_eq!(AddressCache::new(&directory.path().join("new"), &[second, first]).load(), Some(known()));

        let text = std::fs::read_to_string(&cache.path).unwrap();
        for damaged in ["", "x", &text[..text.len() - 1], &text.replace("storage", "stor"), &text.replace("0007", "no")]
        {
            std::fs::write(&cache.path, damaged).unwrap();
            assert_eq!(cache.load(), None, "{damaged}");
        }
        cache.store(&known());
        assert_eq!(cache.load(), Some(known()));
    }

    /// Guards against a client that fails because its cache directory can't be written.
    #[tokio::test]
    async fn a_cache_that_cannot_be_written_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("file");
        std::fs::write(&file, "").unwrap();
        let cache = AddressCache::new(&file, &[Server::new("a:1", &Connector::default()).unwrap()]);
        cache.store(&known());
        assert_eq!(cache.load(), None);
    }
}
