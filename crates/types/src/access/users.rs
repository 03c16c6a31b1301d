//! All users of a cluster. The viewleaders agree on them, and every storage node has a copy.

use super::permission::{Permission, Permissions};
use super::token::TokenHash;
use crate::ids::Epoch;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// Stands for everyone who presents neither a token nor a certificate. As long as no user has this name, such requests are
/// denied.
pub const ANYONE: &str = "anyone";
/// The longest name of a user, in bytes.
const NAME_BYTES_MAX: usize = 64;
/// All names, prefixes and hashes together, about. Every storage node gets them in one message.
const USERS_BYTES_MAX: usize = 1 << 20;
/// What a user or a grant takes beside its text, about.
const ENTRY_BYTES: usize = 16;

/// A person or a program.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct User {
    /// Letters, digits and `.`, `_`, `-`, `@`.
    pub name: String,
    /// What the user may do. Everything else is denied.
    pub permissions: Permissions,
    /// The newest token comes first. There is a second one only while the user changes over.
    pub tokens: Vec<TokenHash>,
}

/// A change of one user. The viewleaders' log contains its encoding, which names variants and fields by their position:
/// append new ones at the end, never reorder or remove any.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum UserChange {
    /// Adds a user. The first one closes the cluster for everyone else.
    Add {
        /// The new user's name.
        name: String,
        /// What the user may do.
        permissions: Permissions,
        /// `None` for [`ANYONE`], and for users who only have a certificate.
        token: Option<TokenHash>,
    },
    /// Removes a user, if there is one with this name.
    Remove {
        /// The user's name.
        name: String,
    },
    /// Allows a user more.
    Allow {
        /// The user's name.
        name: String,
        /// What is allowed from now on.
        permissions: Permissions,
    },
    /// Allows a user less.
    Deny {
        /// The user's name.
        name: String,
        /// What is no longer allowed.
        permissions: Permissions,
    },
    /// Gives a user a new token.
    SetToken {
        /// The user's name.
        name: String,
        /// The new token.
        token: TokenHash,
        /// The last token remains valid until the next change of tokens.
        keep_last: bool,
    },
}

/// For the audit log.
impl fmt::Display for UserChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            UserChange::Add { name, permissions, .. } => write!(f, "add user {name} with {permissions}"),
            UserChange::Remove { name } => write!(f, "remove user {name}"),
            UserChange::Allow { name, permissions } => write!(f, "allow user {name} {permissions}"),
            UserChange::Deny { name, permissions } => write!(f, "deny user {name} {permissions}"),
            UserChange::SetToken { name, .. } => write!(f, "new token for user {name}"),
        }
    }
}

/// All users, as of one epoch.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Users {
    changed_at: Epoch,
    users: BTreeMap<String, Arc<User>>,
}

impl Users {
    /// Users that were received from elsewhere.
    ///
    /// # Errors
    /// One line that names the first invalid user.
    pub fn new(changed_at: Epoch, users: Vec<User>) -> Result<Users, String> {
        for user in &users {
            check_name(&user.name)?;
            user.permissions.grants().try_for_each(|grant| grant.check())?;
        }
        let users: BTreeMap<_, _> = users.into_iter().map(|user| (user.name.clone(), Arc::new(user))).collect();
        check_size(&users)?;
        Ok(Users { changed_at, users })
    }

    /// Whether the cluster has no users, so that everyone may do everything.
    pub fn is_open(&self) -> bool {
        self.users.is_empty()
    }

    /// The epoch of the last change; 0 if there never was a user.
    pub fn changed_at(&self) -> Epoch {
        self.changed_at
    }

    /// Records that the users are those of this epoch.
    pub fn set_changed_at(&mut self, epoch: Epoch) {
        self.changed_at = epoch;
    }

    /// All users, in the order of their names.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Arc<User>> {
        self.users.values()
    }

    /// The user with this name.
    pub fn get(&self, name: &str) -> Option<&Arc<User>> {
        self.users.get(name)
    }

    /// The user whom this token belongs to.
    pub fn with_token(&self, token: TokenHash) -> Option<&Arc<User>> {
        self.users.values().find(|user| user.tokens.contains(&token))
    }

    /// Makes a change. Returns false if it has been made before: a repeated request is harmless.
    ///
    /// # Errors
    /// One line that says why the change is impossible, and what to do. Then nothing has changed.
    pub fn change(&mut self, change: &UserChange) -> Result<bool, String> {
        let mut users = self.users.clone();
        match change {
            UserChange::Add { name, permissions, token } => add(&mut users, name, permissions, *token)?,
            UserChange::Remove { name } => drop(users.remove(name)),
            UserChange::Allow { name, permissions } => user_mut(&mut users, name)?.permissions.add(permissions),
            UserChange::Deny { name, permissions } => {
                let taken = user_mut(&mut users, name)?.permissions.take_away(permissions);
                taken.map_err(|wider| {
                    let wider: Permissions = [wider].into_iter().collect();
                    format!("{name} has {wider}, which includes that; take {wider} away, and allow what should remain")
                })?;
            }
            UserChange::SetToken { name, .. } if name == ANYONE => {
                return Err(format!("{ANYONE} stands for everyone without a token, and can't have one"));
            }
            UserChange::SetToken { name, token, keep_last } => {
                let user = user_mut(&mut users, name)?;
                if user.tokens.first() != Some(token) {
                    user.tokens.truncate(usize::from(*keep_last));
                    user.tokens.insert(0, *token);
                }
            }
        }
        if users == self.users {
            return Ok(false);
        }
        // Otherwise nobody could ever change the users again.
        if !users.values().any(|user| user.permissions.allow(Permission::Operate, b"")) {
            return Err(match self.users.is_empty() {
                true => "the first user must be able to manage the others; add --allow operate".to_owned(),
                false => {
                    "then nobody could manage the cluster; allow it to another user first: dhtctl user allow NAME \
                          operate"
                        .to_owned()
                }
            });
        }
        check_size(&users)?;
        self.users = users;
        Ok(true)
    }
}

fn add(
    users: &mut BTreeMap<String, Arc<User>>,
    name: &str,
    permissions: &Permissions,
    token: Option<TokenHash>,
) -> Result<(), String> {
    check_name(name)?;
    if name == ANYONE && token.is_some() {
        return Err(format!("{ANYONE} stands for everyone without a token, and can't have one"));
    }
    let tokens: Vec<TokenHash> = token.into_iter().collect();
    let user = User { name: name.to_owned(), permissions: permissions.clone(), tokens };
    match users.get(name) {
        Some(known) if **known == user => Ok(()),
        Some(_) => Err(format!(
            "there is a user {name} already; change it with dhtctl user allow, dhtctl user deny or dhtctl user token"
        )),
        None => {
            users.insert(name.to_owned(), Arc::new(user));
            Ok(())
        }
    }
}

fn user_mut<'a>(users: &'a mut BTreeMap<String, Arc<User>>, name: &str) -> Result<&'a mut User, String> {
    let user = users.get_mut(name).ok_or_else(|| format!("there is no user {name:?}; dhtctl user list shows all"))?;
    Ok(Arc::make_mut(user))
}

fn check_name(name: &str) -> Result<(), String> {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || ".-_@".contains(c);
    if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.chars().all(is_valid) {
        return Err(format!(
            "{name:?} can't be a user's name; use 1 to {NAME_BYTES_MAX} ASCII letters, digits and the characters . - _ @"
        ));
    }
    Ok(())
}

fn check_size(users: &BTreeMap<String, Arc<User>>) -> Result<(), String> {
    let user_bytes = |user: &Arc<User>| {
        let grants: usize = user.permissions.grants().map(|grant| grant.prefix.len() + ENTRY_BYTES).sum();
        user.name.len() + grants + user.tokens.len() * size_of::<TokenHash>() + ENTRY_BYTES
    };
    if users.values().map(user_bytes).sum::<usize>() > USERS_BYTES_MAX {
        return Err(format!(
            "the names and prefixes of all users take more than {USERS_BYTES_MAX} bytes; remove some first"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::KEY_BYTES_MAX;

    fn hash(byte: u8) -> TokenHash {
        TokenHash([byte; 32])
    }

    fn add(name: &str, permissions: &str, token: u8) -> UserChange {
        UserChange::Add { name: name.into(), permissions: permissions.parse().unwrap(), token: Some(hash(token)) }
    }

    /// Guards against a cluster that nobody can manage any more.
    #[test]
    fn there_is_always_someone_who_can_manage_the_cluster() {
        let mut users = Users::default();
        assert!(users.change(&add("ann", "read,write", 1)).unwrap_err().contains("--allow operate"));
        assert!(users.is_open());
        assert_eq!(users.change(&add("ann", "operate", 1)), Ok(true));
        let remove = UserChange::Remove { name: "ann".into() };
        let deny = UserChange::Deny { name: "ann".into(), permissions: "operate".parse().unwrap() };
        for last in [&remove, &deny] {
            assert!(users.change(last).unwrap_err().contains("dhtctl user allow NAME operate"));
        }
        users.change(&add("bob", "operate", 2)).unwrap();
        assert_eq!(users.change(&remove), Ok(true));
        assert_eq!(users.change(&remove), Ok(false), "a repeated request changes nothing");
    }

    /// Guards against an old token that is still accepted, and against one that ends before its successor is in use.
    #[test]
    fn a_new_token_replaces_the_old_one() {
        let mut users = Users::default();
        users.change(&add("ann", "operate", 1)).unwrap();
        let set = |token, keep_last| UserChange::SetToken { name: "ann".into(), token: hash(token), keep_last };
        let valid =
            |users: &Users| (1..=4).filter(|token| users.with_token(hash(*token)).is_some()).collect::<Vec<_>>();
        for (change, expected) in [
            (set(2, true), vec![1, 2]),
            (set(2, true), vec![1, 2]),
            (set(3, true), vec![2, 3]),
            (set(4, false), vec![4]),
        ] {
            users.change(&change).unwrap();
            assert_eq!(valid(&users), expected);
        }
    }

    /// Guards against names that look like others in a log or a table, and against users who grow without limit.
    #[test]
    fn names_and_sizes_are_limited() {
        let mut users = Users::default();
        users.change(&add("root", "operate", 1)).unwrap();
        for name in ["", "a b", "ann\n", "änn", &"a".repeat(65)] {
            assert!(users.change(&add(name, "read", 2)).is_err(), "{name:?}");
        }
        assert!(users.change(&add(ANYONE, "read", 2)).is_err());
        let long = |number: usize| add(&format!("u{number}"), &format!("read:{}", "x".repeat(KEY_BYTES_MAX)), 2);
        let fitting = (0..2_000).take_while(|number| users.change(&long(*number)).is_ok()).count();
        assert!((900..1_024).contains(&fitting), "{fitting}");
    }
}
