//! What a request does, and whether a user may do it.

use super::permission::Permission;
use super::users::User;
use crate::request::{Condition, Fence, Mutation};
use crate::transaction::Transaction;
use crate::{idempotency, namespaces};
use bytes::Bytes;

/// How much of a key an error shows.
const SHOWN_MAX: usize = 80;

/// A decoded request, as far as permissions are concerned.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action<'a> {
    /// Look at the cluster: its view, its state, how many keys it has.
    Look,
    /// Manage the cluster or its users.
    Operate,
    /// Read a key, or all keys with a prefix.
    Read(&'a [u8]),
    /// Write a key.
    Write(&'a [u8]),
    /// Write or delete a key, under conditions.
    Mutate(&'a Mutation),
    /// Change and read several keys.
    Transact(&'a Transaction),
    /// Read several keys.
    Collect(&'a [Bytes]),
    /// Watch a key, or all keys with a prefix.
    Watch(&'a [u8]),
    /// Take, release, observe or list a lock.
    UseLock(&'a str),
    /// Create a lease.
    CreateLease,
    /// Renew, end or list a lease, or take a lock with it. Without an owner, it was created by [`ANYONE`](super::ANYONE).
    UseLease {
        /// The name of the user who created the lease.
        owner: Option<&'a str>,
    },
}

/// Why a request is denied: one line for the person who has sent it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Denied {
    /// The sender has neither a token nor a certificate.
    #[error(
        "only the cluster's users may do this; give your token in the variable DHT_TOKEN or with --token-file, or keep it \
         with dhtctl context add"
    )]
    Anonymous,
    /// No user has this token.
    #[error("the token is not valid: it was replaced, or its user was removed; ask an operator for a new one")]
    UnknownToken,
    /// No user has the name in the sender's certificate.
    #[error("{0} is not a user of this cluster; an operator can add one: dhtctl user add {0}")]
    UnknownUser(String),
    /// The user lacks a permission.
    #[error("{user} may not {permission} {what}; an operator can change that: dhtctl user allow {user} {grant}")]
    NotAllowed {
        /// The user's name.
        user: String,
        /// The permission.
        permission: Permission,
        /// The key, lock or prefix.
        what: String,
        /// How operators write the missing permission.
        grant: &'static str,
    },
    /// Another user has created the lease.
    #[error("the lease belongs to {0}; use one of your own")]
    ForeignLease(String),
    /// Only machines of the cluster may make this call.
    #[error("only {0} may call this")]
    NotAMachine(&'static str),
    /// The sender claims to pass on another user's request.
    #[error("only the cluster's own servers may act for others, here for {0:?}; use the token of that user")]
    Impostor(String),
}

/// Whether `user` may do this. The only place that decides it.
///
/// # Errors
/// [`Denied`] names the first permission that is missing.
pub fn may(user: &User, action: &Action<'_>) -> Result<(), Denied> {
    let needs = |permission, names: &[u8]| match user.permissions.allow(permission, names) {
        true if namespaces::is_secret(names) && !user.permissions.allow(Permission::Operate, b"") => {
            Err(not_allowed(user, Permission::Operate, b""))
        }
        true => Ok(()),
        false if names == namespaces::USED_NAMES.as_bytes() && user.permissions.allow(Permission::Operate, b"") => {
            Ok(())
        }
        false => Err(not_allowed(user, permission, names)),
    };
    // A tenant has `write` for its namespace, but may use it only through a front.
    let needs_write = |key: &[u8]| {
        needs(Permission::Write, key)?;
        if idempotency::is_record(key) {
            needs(Permission::Operate, b"")?;
        }
        match namespaces::contains(key) && !user.permissions.allow(Permission::Operate, b"") {
            true => Err(Denied::NotAllowed {
                user: user.name.clone(),
                permission: Permission::Write,
                what: format!("{} directly, because it belongs to an etcd namespace", quoted(key)),
                grant: "operate",
            }),
            false => Ok(()),
        }
    };
    // A condition tells whether it holds, so it reads its key.
    let needs_condition = |key: &Bytes, condition: &Condition| match condition {
        Condition::None => Ok(()),
        _ => needs(Permission::Read, key),
    };
    // A partition that has seen a token refuses older ones, so a foreign token could lock out the lock's holder.
    let needs_fence = |fence: &Option<Fence>| match fence {
        None => Ok(()),
        Some(fence) => needs(Permission::Lock, &fence.name),
    };
    // P113 (idempotency keys): a user who writes may create its own records, and read them.
    let is_own_record =
        |key: &[u8]| idempotency::is_of(key, &user.name) && user.permissions.allow_some(Permission::Write);
    match action {
        Action::Look => Ok(()),
        Action::Read(names) if is_own_record(names) => Ok(()),
        Action::Operate => needs(Permission::Operate, b""),
        Action::Read(names) => needs(Permission::Read, names),
        Action::Write(key) => needs_write(key),
        Action::Mutate(Mutation { key, kind: _, condition, fence }) => {
            needs_write(key)?;
            needs_condition(key, condition)?;
            needs_fence(fence)
        }
        Action::Transact(Transaction { conditions, then, otherwise, fence }) => {
            conditions.iter().try_for_each(|(key, condition)| needs_condition(key, condition))?;
            // Of both branches, because nobody knows yet which one will be carried out.
            for operation in then.iter().chain(otherwise).filter(|step| !(step.is_once() && is_own_record(step.key())))
            {
                if operation.writes() {
                    needs_write(operation.key())?;
                }
                if operation.reads() {
                    needs(Permission::Read, operation.key())?;
                }
            }
            needs_fence(fence)
        }
        Action::Collect(keys) => keys.iter().try_for_each(|key| needs(Permission::Read, key)),
        Action::Watch(names) => needs(Permission::Watch, names),
        Action::UseLock(name) => needs(Permission::Lock, name.as_bytes()),
        // Leases end keys and locks.
        Action::CreateLease | Action::UseLease { owner: None } => {
            let has_use = [Permission::Write, Permission::Lock].iter().any(|one| user.permissions.allow_some(*one));
            if has_use { Ok(()) } else { Err(not_allowed(user, Permission::Lock, b"")) }
        }
        Action::UseLease { owner: Some(owner) } => {
            let may = *owner == user.name || user.permissions.allow(Permission::Operate, b"");
            if may { Ok(()) } else { Err(Denied::ForeignLease((*owner).to_owned())) }
        }
    }
}

fn quoted(names: &[u8]) -> String {
    format!("\"{}\"", String::from_utf8_lossy(names).escape_debug().take(SHOWN_MAX).collect::<String>())
}

fn not_allowed(user: &User, permission: Permission, names: &[u8]) -> Denied {
    let (what, grant) = match permission {
        Permission::Operate => ("the cluster".to_owned(), "operate"),
        Permission::Read => (quoted(names), "read:PREFIX"),
        Permission::Write => (quoted(names), "write:PREFIX"),
        Permission::Watch => (quoted(names), "watch:PREFIX"),
        Permission::Lock => (quoted(names), "lock:PREFIX"),
    };
    Denied::NotAllowed { user: user.name.clone(), permission, what, grant }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{Grant, Permissions};
    use crate::edit::Edit;
    use crate::ids::FencingToken;
    use crate::request::MutationKind;
    use crate::transaction::TransactionOperation;
    use proptest::prelude::*;

    fn user(permissions: Permissions) -> User {
        User { name: "ann".into(), permissions, tokens: Vec::new() }
    }

    /// Guards against ending a foreign lease, and with it the keys and locks that depend on it.
    #[test]
    fn a_lease_belongs_to_its_user() {
        let (ann, operator) = (user("write:app/".parse().unwrap()), user("operate".parse().unwrap()));
        let reader = user("read".parse().unwrap());
        let foreign = Action::UseLease { owner: Some("bob") };
        assert_eq!(may(&ann, &foreign), Err(Denied::ForeignLease("bob".into())));
        assert_eq!(may(&operator, &foreign), Ok(()));
        assert_eq!(may(&ann, &Action::UseLease { owner: Some("ann") }), Ok(()));
        assert_eq!((may(&ann, &Action::CreateLease), may(&reader, &Action::CreateLease).is_err()), (Ok(()), true));
    }

    /// Guards against a tenant that raises its own quota, or damages its namespace.
    #[test]
    fn only_operators_write_the_keys_of_a_namespace() {
        let key = Bytes::from("_etcd/{shop}/head");
        let delete = Mutation { key: key.clone(), kind: MutationKind::Delete, condition: Condition::None, fence: None };
        let otherwise = vec![TransactionOperation::Delete { key: key.clone() }];
        let transaction = Transaction { otherwise, ..Transaction::default() };
        for action in [Action::Write(&key), Action::Mutate(&delete), Action::Transact(&transaction)] {
            let allowed =
                ["write", "operate", "write,operate"].map(|it| may(&user(it.parse().unwrap()), &action).is_ok());
            assert_eq!(allowed, [false, false, true], "{action:?}");
        }
    }

    /// Guards against errors that control a terminal, or that don't say what to do.
    #[test]
    fn an_error_is_one_line_with_advice() {
        let error = may(&user(Permissions::default()), &Action::Write(b"a\x1b[2J\nb\xff")).unwrap_err().to_string();
        assert!(!error.contains(char::is_control), "{error}");
        assert!(
            error.contains("ann may not write") && error.ends_with("dhtctl user allow ann write:PREFIX"),
            "{error}"
        );
        assert!(may(&user(Permissions::default()), &Action::Operate).unwrap_err().to_string().contains("ann operate"));
    }

    /// Few letters, so that prefixes often match.
    fn name() -> impl Strategy<Value = String> {
        "[ab]{1,3}"
    }

    fn permissions() -> impl Strategy<Value = Permissions> {
        let grant = (0..4usize, "[ab]{0,2}");
        let grant = grant.prop_map(|(kind, prefix)| Grant { permission: Permission::ALL[kind], prefix });
        proptest::collection::vec(grant, 0..6).prop_map(|grants| grants.into_iter().collect())
    }

    /// Where a key stands in a transaction, and what it needs there.
    #[derive(Clone, Copy, Debug)]
    enum Place {
        Condition,
        Increment,
        Then(bool),
        Otherwise(bool),
        Fence,
    }

    fn place() -> impl Strategy<Value = Place> {
        prop_oneof![
            Just(Place::Condition),
            Just(Place::Increment),
            any::<bool>().prop_map(Place::Then),
            any::<bool>().prop_map(Place::Otherwise),
            Just(Place::Fence),
        ]
    }

    proptest! {
        /// Guards against a key that a transaction hides in a condition, a branch or a fence.
        #[test]
        fn a_transaction_needs_what_each_of_its_parts_needs(
            permissions in permissions(),
            parts in proptest::collection::vec((place(), name()), 1..6),
        ) {
            let mut transaction = Transaction::default();
            let mut needed = Vec::new();
            for (place, name) in &parts {
                let key = Bytes::copy_from_slice(name.as_bytes());
                let operation = |writes: bool, key: Bytes| match writes {
                    true => TransactionOperation::Delete { key },
                    false => TransactionOperation::Get { key },
                };
                let change = |writes: bool| if writes { Permission::Write } else { Permission::Read };
                match *place {
                    Place::Condition => {
                        transaction.conditions.push((key, Condition::Absent));
                        needed.push((Permission::Read, name));
                    }
                    // The sum tells the value.
                    Place::Increment => {
                        let edit = TransactionOperation::Edit { key, condition: Condition::None, edit: Edit::Add(0) };
                        transaction.then.push(edit);
                        needed.extend([(Permission::Read, name), (Permission::Write, name)]);
                    }
                    Place::Then(writes) => {
                        transaction.then.push(operation(writes, key));
                        needed.push((change(writes), name));
                    }
                    Place::Otherwise(writes) => {
                        transaction.otherwise.push(operation(writes, key));
                        needed.push((change(writes), name));
                    }
                    Place::Fence if transaction.fence.is_none() => {
                        transaction.fence = Some(Fence::new(key, FencingToken(1)));
                        needed.push((Permission::Lock, name));
                    }
                    Place::Fence => {}
                }
            }
            let ann = user(permissions.clone());
            let allowed = needed.iter().all(|(permission, name)| permissions.allow(*permission, name.as_bytes()));
            prop_assert_eq!(may(&ann, &Action::Transact(&transaction)).is_ok(), allowed);
        }

        /// Guards against a write that reads with its condition, or uses a foreign lock.
        #[test]
        fn a_write_needs_its_condition_and_its_fence(
            permissions in permissions(), name in name(), lock in name(), is_conditional: bool, is_fenced: bool,
        ) {
            let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
            let mutation = Mutation {
                key: bytes(&name),
                kind: MutationKind::Delete,
                condition: if is_conditional { Condition::Present } else { Condition::None },
                fence: is_fenced.then(|| Fence::new(bytes(&lock), FencingToken(1))),
            };
            let allow = |permission, name: &str| permissions.allow(permission, name.as_bytes());
            let allowed = allow(Permission::Write, &name)
                && (!is_conditional || allow(Permission::Read, &name))
                && (!is_fenced || allow(Permission::Lock, &lock));
            prop_assert_eq!(may(&user(permissions.clone()), &Action::Mutate(&mutation)).is_ok(), allowed);
        }

        /// Guards against a list or a watch that shows more than its user could read one by one.
        #[test]
        fn a_list_shows_only_what_can_be_read(permissions in permissions(), prefix in "[ab]{0,2}", rest in "[ab]{0,2}") {
            let ann = user(permissions);
            let key = format!("{prefix}{rest}");
            if may(&ann, &Action::Read(prefix.as_bytes())).is_ok() {
                prop_assert_eq!(may(&ann, &Action::Read(key.as_bytes())), Ok(()));
                prop_assert_eq!(may(&ann, &Action::Collect(&[Bytes::from(key.clone())])), Ok(()));
            }
            if may(&ann, &Action::Watch(prefix.as_bytes())).is_ok() {
                prop_assert_eq!(may(&ann, &Action::Watch(key.as_bytes())), Ok(()));
            }
        }
    }
}
