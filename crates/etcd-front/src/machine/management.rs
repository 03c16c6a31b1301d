//! The calls of etcd's Auth service that show and change users and roles.

use super::accounts::{Accounts, ROOT};
use super::change::Kind;
use super::rights::Rights;
use crate::api::permission::Type;
use crate::api::*;
use crate::refusal::Refusal;
use bytes::Bytes;
use prost::Message;

/// Each change writes a whole user or role.
const ENTRY_BYTES_MAX: usize = 256 << 10;

/// Passwords are hashed already.
#[derive(Debug)]
pub(crate) enum Management {
    Switch(bool),
    AddUser(User),
    DeleteUser(String),
    SetPassword(String, Bytes),
    GrantRole(AuthGrantRoleRequest),
    RevokeRole(AuthRevokeRoleRequest),
    AddRole(String),
    DeleteRole(String),
    GrantPermission(AuthGrantPermissionRequest),
    RevokePermission(AuthRevokePermissionRequest),
}

fn require(holds: bool, otherwise: Refusal) -> Result<(), Refusal> {
    if holds { Ok(()) } else { Err(otherwise) }
}

fn bounded<M: Message>(entry: M) -> Result<M, Refusal> {
    require(entry.encoded_len() <= ENTRY_BYTES_MAX, Refusal::RequestTooLarge)?;
    Ok(entry)
}

impl Accounts {
    fn user(&self, name: &str) -> Result<User, Refusal> {
        self.users.get(name).cloned().ok_or(Refusal::UserNotFound)
    }

    fn role(&self, name: &str) -> Result<Role, Refusal> {
        self.roles.get(name).cloned().ok_or(Refusal::RoleNotFound)
    }

    pub(crate) fn roles_of(&self, name: &str, rights: &Rights) -> Result<Vec<String>, Refusal> {
        rights.look(|user| user.name == name)?;
        Ok(self.user(name)?.roles)
    }

    pub(crate) fn permissions_of(&self, role: &str, rights: &Rights) -> Result<Vec<Permission>, Refusal> {
        rights.look(|user| user.has_role(role))?;
        Ok(self.role(role)?.key_permission)
    }

    /// `None` if there is nothing to change.
    pub(super) fn decide(&self, request: &Management) -> Result<Option<Kind>, Refusal> {
        let protect_root = |is_root: bool| require(!(self.is_enabled && is_root), Refusal::InvalidManagement);
        Ok(Some(match request {
            Management::Switch(enabled) if *enabled == self.is_enabled => return Ok(None),
            Management::Switch(enabled) => {
                if *enabled {
                    let root = self.users.get(ROOT).ok_or(Refusal::NoRootUser)?;
                    require(root.has_role(ROOT), Refusal::NoRootRole)?;
                }
                Kind::Auth(AuthStatusResponse { header: None, enabled: *enabled, auth_revision: self.changes + 2 })
            }
            Management::AddUser(user) => {
                require(!user.name.is_empty(), Refusal::UserEmpty)?;
                require(!self.users.contains_key(&user.name), Refusal::UserExists)?;
                Kind::User(bounded(user.clone())?)
            }
            Management::DeleteUser(name) => {
                protect_root(name == ROOT)?;
                Kind::UserDeleted(self.user(name)?.name)
            }
            Management::SetPassword(name, hash) => {
                let user = self.user(name)?;
                Kind::User(User { password: if user.has_password() { hash.clone() } else { Bytes::new() }, ..user })
            }
            Management::GrantRole(AuthGrantRoleRequest { user, role }) => {
                let mut user = self.user(user)?;
                require(role == ROOT || self.roles.contains_key(role), Refusal::RoleNotFound)?;
                let Err(place) = user.roles.binary_search(role) else { return Ok(None) };
                user.roles.insert(place, role.clone());
                Kind::User(bounded(user)?)
            }
            Management::RevokeRole(AuthRevokeRoleRequest { name, role }) => {
                protect_root(name == ROOT && role == ROOT)?;
                let mut user = self.user(name)?;
                require(user.has_role(role), Refusal::RoleNotGranted)?;
                user.roles.retain(|own| own != role);
                Kind::User(user)
            }
            Management::AddRole(name) => {
                require(!name.is_empty(), Refusal::RoleEmpty)?;
                require(!self.roles.contains_key(name), Refusal::RoleExists)?;
                Kind::Role(bounded(Role { name: name.clone(), key_permission: Vec::new() })?)
            }
            Management::DeleteRole(name) => {
                protect_root(name == ROOT)?;
                Kind::RoleDeleted(self.role(name)?.name)
            }
            Management::GrantPermission(AuthGrantPermissionRequest { name, perm }) => {
                let Permission { perm_type, key, range_end } = perm.as_ref().ok_or(Refusal::PermissionNotGiven)?;
                let is_range = !key.is_empty() && (matches!(range_end[..], [] | [0]) || key < range_end);
                require(is_range && Type::try_from(*perm_type).is_ok(), Refusal::InvalidManagement)?;
                let mut role = self.role(name)?;
                let all = &mut role.key_permission;
                match all.iter_mut().find(|granted| (&granted.key, &granted.range_end) == (key, range_end)) {
                    Some(same) => same.perm_type = *perm_type,
                    None => {
                        // A slice would keep the connection's buffer alive.
                        let key = Bytes::copy_from_slice(key);
                        let range_end = Bytes::copy_from_slice(range_end);
                        let place = all.partition_point(|granted| granted.key <= key);
                        all.insert(place, Permission { perm_type: *perm_type, key, range_end });
                    }
                }
                Kind::Role(bounded(role)?)
            }
            Management::RevokePermission(AuthRevokePermissionRequest { role, key, range_end }) => {
                let mut role = self.role(role)?;
                let count = role.key_permission.len();
                role.key_permission.retain(|granted| (&granted.key, &granted.range_end) != (key, range_end));
                require(role.key_permission.len() < count, Refusal::PermissionNotGranted)?;
                Kind::Role(role)
            }
        }))
    }
}
