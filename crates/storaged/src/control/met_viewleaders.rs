//! P62 (lasting knowledge): keeps the viewleaders' addresses across restarts of the node. All viewleaders that `--leaders`
//! names may have been replaced in the meantime.
//!
//! P39 (an address is no identity): a copy of the data directory must not find the original's viewleaders here. A copy has another
//! address and other `--leaders`. So the file counts only for a start with the same address and the same `--leaders`.

use daemon::DataDirectory;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::watch;

const FILE: &str = "viewleaders";

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Content {
    /// The address that the node advertised.
    address: String,
    /// The node's `--leaders`.
    given: BTreeSet<String>,
    members: Vec<String>,
}

pub(crate) struct MetViewleaders {
    directory: Arc<DataDirectory>,
    content: Content,
}

impl MetViewleaders {
    /// Reads the file. A damaged file is ignored, because the node can do without it.
    pub(crate) fn open(directory: Arc<DataDirectory>, address: &str, given: &[String]) -> MetViewleaders {
        let fresh =
            Content { address: address.to_owned(), given: given.iter().cloned().collect(), members: Vec::new() };
        let stored = directory.read_small(FILE).unwrap_or_else(|error| {
            tracing::warn!(%error, "ignored the file `{FILE}`; the node knows only the viewleaders in --leaders");
            None
        });
        let stored = stored.and_then(|stored| serde_json::from_slice::<Content>(&stored).ok());
        let content = stored.filter(|stored| stored.address == fresh.address && stored.given == fresh.given);
        MetViewleaders { directory, content: content.unwrap_or(fresh) }
    }

    /// The addresses of the group's members, as of the last start.
    pub(crate) fn members(&self) -> &[String] {
        &self.content.members
    }

    /// Saves each change of the members, until the session ends. Runs as a task of its own, so that no heartbeat waits for the disk.
    pub(crate) async fn keep(mut self, mut members: watch::Receiver<Vec<String>>) {
        while members.changed().await.is_ok() {
            let now = members.borrow_and_update().clone();
            if now == self.content.members {
                continue;
            }
            self.content.members = now;
            let directory = self.directory.clone();
            let content = serde_json::to_vec(&self.content).expect("texts have a form in JSON");
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || directory.write_small(FILE, &content)).await {
                tracing::warn!(%error, "cannot save the viewleaders' addresses; update --leaders before the next start");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a node that can't find its cluster after a restart, and against a copy that finds the original.
    #[tokio::test]
    async fn only_a_start_with_the_same_addresses_remembers() {
        let root = tempfile::tempdir().unwrap();
        let directory = Arc::new(DataDirectory::open(root.path()).unwrap());
        let open =
            |address, given: [&str; 2]| MetViewleaders::open(directory.clone(), address, &given.map(str::to_owned));
        let (told, members) = watch::channel(Vec::new());
        told.send_replace(vec!["new:1".to_owned()]);
        drop(told);
        open("node:1", ["a:1", "b:1"]).keep(members).await;
        assert_eq!(open("node:1", ["b:1", "a:1"]).members(), ["new:1"]);
        assert!(open("copy:1", ["a:1", "b:1"]).members().is_empty());
        assert!(open("node:1", ["a:1", "c:1"]).members().is_empty());
        std::fs::write(root.path().join(FILE), "rot").unwrap();
        assert!(open("node:1", ["a:1", "b:1"]).members().is_empty());
    }
}
