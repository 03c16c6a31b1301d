//! Who may use a namespace: the cluster's users, with their permissions for the namespace's keys.
//!
//! The front keeps a copy of the users, as storage nodes do. So clients get in while no viewleader runs.

use crate::namespace::CALL_TIMEOUT;
use crate::refusal::Refusal;
use client::{Leaders, Token};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;
use types::ErrorCode;
use types::access::{ANYONE, Permission, TokenHash, User, Users};

const POLL_EVERY: Duration = Duration::from_millis(500);

/// What a call says about its sender.
#[derive(Clone, Debug)]
pub(super) enum Caller {
    Token(Option<TokenHash>),
    /// The common name in a client certificate.
    Certified(Arc<str>),
    Stranger {
        is_encrypted: bool,
    },
}

impl Caller {
    pub(super) fn with_token(text: &str) -> Caller {
        Caller::Token(Token::parse(text.strip_prefix("Bearer ").unwrap_or(text)).ok().map(|token| token.hash()))
    }
}

type KnownUsers = Result<Arc<Users>, Refusal>;

#[derive(Clone, Debug)]
pub(super) struct Access {
    users: watch::Receiver<KnownUsers>,
}

impl Access {
    /// The future keeps the users up to date.
    pub(super) fn new(leaders: Leaders) -> (Access, impl Future<Output = ()>) {
        let (sender, users) = watch::channel(Err(Refusal::Timeout));
        (Access { users }, follow_users(leaders, sender))
    }

    pub(super) fn check(&self, caller: &Caller, needs: &[Permission], prefix: &str) -> Result<(), Refusal> {
        decide(self.users.borrow().as_ref().map_err(Refusal::clone)?, caller, needs, prefix)
    }

    /// As [`Access::check`] at the beginning of a call.
    pub(super) async fn admit(&self, caller: &Caller, needs: &[Permission], prefix: &str) -> Result<(), Refusal> {
        self.patiently(|users| decide(users, caller, needs, prefix)).await
    }

    /// The password is the user's token, which then serves as etcd's token.
    pub(super) async fn authenticate(&self, name: &str, password: &str) -> Result<(), Refusal> {
        let hash = Token::parse(password).ok().map(|token| token.hash());
        let decide = |users: &Users| match hash.and_then(|hash| users.with_token(hash)) {
            Some(user) if user.name == name => Ok(()),
            _ if users.is_open() => Err(Refusal::AuthenticationOff),
            _ => Err(Refusal::AuthenticationFailed),
        };
        self.patiently(decide).await
    }

    /// Refuses only after the next poll, so that a new user or permission counts at once.
    async fn patiently(&self, decide: impl Fn(&Users) -> Result<(), Refusal>) -> Result<(), Refusal> {
        let decide = |users: &KnownUsers| decide(users.as_ref().map_err(Refusal::clone)?);
        let first = decide(&self.users.borrow());
        let Err(refusal) = first else { return Ok(()) };
        let (mut users, patience) =
            (self.users.clone(), if refusal == Refusal::Timeout { CALL_TIMEOUT } else { 2 * POLL_EVERY });
        users.mark_unchanged();
        let _unchanged = timeout(patience, users.changed()).await;
        decide(&users.borrow())
    }
}

fn decide(users: &Users, caller: &Caller, needs: &[Permission], prefix: &str) -> Result<(), Refusal> {
    let may = |user: &User| needs.iter().all(|permission| user.permissions.allow(*permission, prefix.as_bytes()));
    let (user, otherwise) = match caller {
        // An encrypted port is meant for other machines, and must not be open to them by accident.
        Caller::Stranger { is_encrypted: true } if users.is_open() => return Err(Refusal::UserEmpty),
        Caller::Stranger { .. } | Caller::Certified(_) if users.is_open() => return Ok(()),
        Caller::Token(hash) => (
            Some(hash.and_then(|hash| users.with_token(hash)).ok_or(Refusal::InvalidToken)?),
            Refusal::PermissionDenied,
        ),
        Caller::Certified(name) => (users.get(name), Refusal::PermissionDenied),
        Caller::Stranger { .. } => (users.get(ANYONE), Refusal::UserEmpty),
    };
    if user.is_some_and(|user| may(user)) { Ok(()) } else { Err(otherwise) }
}

async fn follow_users(leaders: Leaders, known: watch::Sender<KnownUsers>) {
    loop {
        let refuse = |why: &str| {
            let refusal = Refusal::Unusable(format!("this front can't read the cluster's users: {why}"));
            if known.send_replace(Err(refusal.clone())).err().as_ref() != Some(&refusal) {
                tracing::error!("{refusal}");
            }
        };
        match timeout(CALL_TIMEOUT, leaders.users_for_backup()).await {
            // A deposed leader may know older ones.
            Ok(Ok(Some(users))) => known.send_modify(|known| {
                if !known.as_ref().is_ok_and(|known| known.changed_at() > users.changed_at()) {
                    *known = Ok(Arc::new(users));
                }
            }),
            Ok(Ok(None)) => refuse("upgrade the viewleaders"),
            Ok(Err(client::Error::NotDone { code: ErrorCode::Refused, message })) => refuse(&message),
            Ok(Err(_)) | Err(_) => tracing::debug!("no viewleader answers; the users stay as they are"),
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::Epoch;

    const READ: &[Permission] = &[Permission::Read];

    #[test]
    fn permissions_are_those_for_the_prefix() {
        let token = Token::from_random([1; _]);
        let ann = User { name: "ann".into(), permissions: "read:a/".parse().unwrap(), tokens: vec![token.hash()] };
        let users = Users::new(Epoch(1), vec![ann]).unwrap();
        for ann in [Caller::with_token(token.reveal()), Caller::Certified("ann".into())] {
            assert_eq!(decide(&users, &ann, READ, "a/"), Ok(()));
            assert_eq!(decide(&users, &ann, READ, "b/"), Err(Refusal::PermissionDenied));
            assert_eq!(
                decide(&users, &ann, &[Permission::Read, Permission::Write], "a/"),
                Err(Refusal::PermissionDenied)
            );
        }
        assert_eq!(decide(&users, &Caller::Certified("bob".into()), READ, "a/"), Err(Refusal::PermissionDenied));
        assert_eq!(decide(&users, &Caller::with_token("guess"), READ, "a/"), Err(Refusal::InvalidToken));
        assert_eq!(decide(&users, &Caller::Stranger { is_encrypted: false }, READ, "a/"), Err(Refusal::UserEmpty));
    }

    #[test]
    fn without_users_an_encrypted_port_needs_a_certificate() {
        let open = |caller| decide(&Users::default(), &caller, READ, "a/");
        assert_eq!(open(Caller::Stranger { is_encrypted: false }), Ok(()));
        assert_eq!(open(Caller::Certified("bob".into())), Ok(()));
        assert_eq!(open(Caller::Stranger { is_encrypted: true }), Err(Refusal::UserEmpty));
        assert_eq!(open(Caller::with_token("guess")), Err(Refusal::InvalidToken));
    }
}
