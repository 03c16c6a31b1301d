//! The cluster's users, as the viewleaders last sent them to this node.
//!
//! A copy is on disk. So the node can authenticate clients while no viewleader runs, and does not let everyone in after a
//! restart. A node that the viewleaders can't reach keeps the users that it has: see docs/operate/users.md.

use crate::basics::error::Error;
use crate::basics::failure::NodeFailure;
use crate::store::disk::blocking;
use daemon::DataDirectory;
use prost::Message;
use std::sync::Arc;
use tokio::sync::watch;
use types::access::Users;
use wire::v1;

/// Contains a `v1::Users`.
const FILE: &str = "users";

/// The users on disk.
///
/// # Errors
/// As [`UserTable::open`].
pub(crate) fn read(directory: &DataDirectory) -> Result<Users, Error> {
    let Some(content) = directory.read_small(FILE)? else { return Ok(Users::default()) };
    let wrong = |reason: String| Error::Users { path: directory.path().join(FILE), reason };
    let users = v1::Users::decode(&content[..]).map_err(|error| wrong(error.to_string()))?;
    Users::try_from(users).map_err(|error| wrong(error.to_string()))
}

pub(crate) struct UserTable {
    directory: Arc<DataDirectory>,
    failure: Arc<NodeFailure>,
    users: watch::Sender<Arc<Users>>,
}

impl UserTable {
    /// # Errors
    /// [`Error::Daemon`] or [`Error::Users`] if the file is damaged. Starting without it could let everyone in.
    pub(crate) fn open(directory: Arc<DataDirectory>, failure: Arc<NodeFailure>) -> Result<UserTable, Error> {
        let users = read(&directory)?;
        Ok(UserTable { directory, failure, users: watch::Sender::new(Arc::new(users)) })
    }

    /// Subscribes to the newest users.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Arc<Users>> {
        self.users.subscribe()
    }

    /// Takes users from a viewleader, if they are newer than the known ones. They take effect before they are on disk, so that
    /// a removed user is locked out at once.
    pub(crate) async fn learn(&self, users: Users) {
        if users.changed_at() <= self.users.borrow().changed_at() {
            return;
        }
        tracing::info!(changed_at = %users.changed_at(), count = users.iter().len(), "the cluster's users have changed");
        let content = v1::Users::from(&users).encode_to_vec();
        self.users.send_replace(Arc::new(users));
        let directory = self.directory.clone();
        if let Err(error) = blocking(move || Ok(directory.write_small(FILE, &content)?)).await {
            self.failure.report(error);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::Epoch;
    use types::access::UserChange;

    fn users(epoch: u64, name: &str) -> Users {
        let mut users = Users::default();
        let (name, permissions) = (name.to_owned(), "operate".parse().unwrap());
        users.change(&UserChange::Add { name, permissions, token: None }).unwrap();
        users.set_changed_at(Epoch(epoch));
        users
    }

    /// Guards against a node that forgets its users, and then lets everyone in, or believes older ones again.
    #[tokio::test]
    async fn the_newest_users_survive_a_restart() {
        let root = tempfile::tempdir().unwrap();
        let directory = Arc::new(DataDirectory::open(root.path()).unwrap());
        let open = || UserTable::open(directory.clone(), Arc::default());
        let table = open().unwrap();
        assert!(table.subscribe().borrow().is_open());
        table.learn(users(7, "ann")).await;
        table.learn(users(6, "bob")).await;
        for table in [table, open().unwrap()] {
            assert!(table.subscribe().borrow().get("ann").is_some());
        }
        directory.write_small(FILE, b"\xff").unwrap();
        assert!(matches!(open(), Err(Error::Users { .. })));
    }
}
