//! etcd's users and roles of one namespace.

use crate::api::{AuthStatusResponse, Role, User};
use prost::Message;
use rpds::RedBlackTreeMapSync as Map;

/// The user who must exist while authentication is on, and the role that may do everything.
pub(crate) const ROOT: &str = "root";
/// The memory that a user or a role takes besides its text.
const ENTRY_BYTES: u64 = 200;

#[derive(Clone, Debug, Default)]
pub(crate) struct Accounts {
    pub(crate) is_enabled: bool,
    /// Counts the changes.
    pub(crate) changes: u64,
    pub(crate) users: Map<String, User>,
    pub(crate) roles: Map<String, Role>,
    bytes: u64,
}

fn weight(entry: Option<&impl Message>) -> u64 {
    entry.map_or(0, |entry| 2 * entry.encoded_len() as u64 + ENTRY_BYTES)
}

/// Stores or removes an entry. Takes the sum of all weights, and returns the new sum.
fn set<T: Message + Clone>(map: &mut Map<String, T>, name: &str, entry: Option<&T>, bytes: u64) -> u64 {
    let bytes = bytes - weight(map.get(name)) + weight(entry);
    match entry {
        Some(entry) => map.insert_mut(name.to_owned(), entry.clone()),
        None => {
            map.remove_mut(name);
        }
    }
    bytes
}

impl Accounts {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Compares pointers, so it may return `false` for equal accounts. Comparing `changes` would not do, because a
    /// restore or a loss of writes sets that count back.
    pub(crate) fn is_copy_of(&self, other: &Accounts) -> bool {
        self.is_enabled == other.is_enabled && self.users.ptr_eq(&other.users) && self.roles.ptr_eq(&other.roles)
    }

    pub(crate) fn status(&self) -> AuthStatusResponse {
        AuthStatusResponse { header: None, enabled: self.is_enabled, auth_revision: self.changes + 1 }
    }

    pub(super) fn set_status(&mut self, status: &AuthStatusResponse) {
        self.is_enabled = status.enabled;
        self.changes = status.auth_revision.saturating_sub(1);
    }

    pub(super) fn set_user(&mut self, name: &str, user: Option<&User>) {
        self.bytes = set(&mut self.users, name, user, self.bytes);
        self.changes += 1;
    }

    /// Users lose a role that is deleted.
    pub(super) fn set_role(&mut self, name: &str, role: Option<&Role>) {
        self.bytes = set(&mut self.roles, name, role, self.bytes);
        self.changes += 1;
        if role.is_none() {
            for mut user in self.users.clone().values().filter(|user| user.has_role(name)).cloned() {
                user.roles.retain(|role| role != name);
                self.bytes = set(&mut self.users, &user.name, Some(&user), self.bytes);
            }
        }
    }
}
