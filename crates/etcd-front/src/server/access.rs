//! Who may use a namespace: the cluster's users, with their permissions for the namespace's keys.
//!
//! The front keeps a copy of the users, as storage nodes do. So clients get in while no viewleader runs. It has no disk, so it
//! sends its denials to the audit log of a viewleader.

use crate::machine::Identity;
use crate::namespace::CALL_TIMEOUT;
use crate::refusal::Refusal;
use client::{Denial, Leaders, Token};
use futures::FutureExt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};
use types::ErrorCode;
use types::access::{ANYONE, Permission, TokenHash, User, Users};

const POLL_EVERY: Duration = Duration::from_millis(500);
/// A front reads its token only when it starts. So after this time it ends, and its supervisor starts it with the present one.
const REFUSED_MAX: Duration = Duration::from_secs(10);
/// More denials between two reports are left out.
const DENIALS_MAX: usize = 128;

/// What a call says about its sender.
#[derive(Clone, Debug)]
pub(super) enum Caller {
    Token(Option<TokenHash>),
    /// The common name in a client certificate.
    Certified(Arc<str>),
    /// The same, in a certificate that opens the namespace. The cluster's users don't matter for it.
    Tenant(Arc<str>),
    Stranger {
        is_encrypted: bool,
    },
}

impl Caller {
    pub(super) fn with_token(text: &str) -> Caller {
        Caller::Token(Token::parse(text).ok().map(|token| token.hash()))
    }
}

type KnownUsers = Result<Arc<Users>, Refusal>;

#[derive(Clone, Debug)]
pub(super) struct Access {
    users: watch::Receiver<KnownUsers>,
    denials: mpsc::Sender<Denial>,
}

impl Access {
    /// The future keeps the users up to date, and reports denials. It ends with the reason if the cluster keeps refusing the front.
    pub(super) fn new(leaders: Leaders) -> (Access, impl Future<Output = String>) {
        let (sender, users) = watch::channel(Err(Refusal::Timeout));
        let (denials, unreported) = mpsc::channel(DENIALS_MAX);
        let reports = report_denials(leaders.clone(), unreported).then(|()| std::future::pending());
        let both = async {
            tokio::select! {
                why = follow_users(leaders, sender) => why,
                never = reports => never,
            }
        };
        (Access { users, denials }, both)
    }

    /// Returns when the front has read the users, or knows why it can't.
    pub(super) async fn knows_users(&self) {
        drop(self.users.clone().wait_for(|users| users.as_ref().err() != Some(&Refusal::Timeout)).await);
    }

    /// Does nothing unless the refusal is a denial.
    pub(super) fn audit(&self, caller: &Caller, login: Option<&str>, from: IpAddr, what: &str, refusal: &Refusal) {
        use Refusal::{AuthenticationFailed, InvalidToken, PermissionDenied, UserEmpty};
        if !matches!(refusal, AuthenticationFailed | InvalidToken | PermissionDenied | UserEmpty) {
            return;
        }
        let who = match (caller, &*self.users.borrow()) {
            (Caller::Token(Some(hash)), Ok(users)) => users.with_token(*hash).map(|user| user.name.clone()),
            (Caller::Certified(name) | Caller::Tenant(name), _) => Some(name.to_string()),
            _ => None,
        };
        self.deny(login.or(who.as_deref()).unwrap_or("unknown"), from, format!("{what}: {refusal}"));
    }

    pub(super) fn deny(&self, who: &str, from: IpAddr, what: String) {
        let _too_many = self.denials.try_send(Denial { who: format!("{who:.100}"), from, what });
    }

    /// Who a caller without a login is for a namespace with users of its own. `admission` comes from [`Access::check`].
    pub(super) fn identity(&self, caller: &Caller, admission: &Result<(), Refusal>) -> Result<Identity, Refusal> {
        let has_users = || self.users.borrow().as_ref().is_ok_and(|users| !users.is_open());
        match caller {
            Caller::Token(_) => admission.clone().map(|()| Identity::ClusterUser),
            Caller::Certified(name) => {
                Ok(Identity::Certified { name: name.clone(), is_cluster_user: admission.is_ok() && has_users() })
            }
            Caller::Tenant(name) => Ok(Identity::Certified { name: name.clone(), is_cluster_user: false }),
            Caller::Stranger { .. } => Err(Refusal::UserEmpty),
        }
    }

    pub(super) fn check(&self, caller: &Caller, needs: &[Permission], prefix: &str) -> Result<(), Refusal> {
        if matches!(caller, Caller::Tenant(_)) {
            return Ok(());
        }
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
        Caller::Tenant(_) => return Ok(()),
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

async fn follow_users(leaders: Leaders, known: watch::Sender<KnownUsers>) -> String {
    let (mut refused_since, mut last_failure) = (None, String::new());
    loop {
        let refuse = |why: &str| {
            let refusal = Refusal::Unusable(format!("this front can't read the cluster's users: {why}"));
            if known.send_replace(Err(refusal.clone())).err().as_ref() != Some(&refusal) {
                tracing::error!("{refusal}");
            }
        };
        let answer = timeout(CALL_TIMEOUT, leaders.users_for_backup()).await;
        let since = refused_since.take();
        match answer {
            // A deposed leader may know older ones.
            Ok(Ok(Some(users))) => known.send_modify(|known| {
                if !known.as_ref().is_ok_and(|known| known.changed_at() > users.changed_at()) {
                    *known = Ok(Arc::new(users));
                }
            }),
            Ok(Ok(None)) => refuse("upgrade the viewleaders"),
            Ok(Err(client::Error::NotDone { code: ErrorCode::Refused, message })) => {
                refuse(&message);
                if refused_since.insert(since.unwrap_or_else(Instant::now)).elapsed() > REFUSED_MAX {
                    return message;
                }
            }
            Ok(Err(error)) if std::mem::replace(&mut last_failure, error.to_string()) != last_failure => {
                tracing::warn!(%error, "the users stay as they are");
            }
            Ok(Err(_)) | Err(_) => {}
        }
        tokio::time::sleep(POLL_EVERY).await;
    }
}

async fn report_denials(leaders: Leaders, mut unreported: mpsc::Receiver<Denial>) {
    let mut denials = Vec::new();
    while unreported.recv_many(&mut denials, DENIALS_MAX).await > 0 {
        if let Err(error) = leaders.audit_denials(&denials).await {
            tracing::warn!(%error, count = denials.len(), "denials are missing in the audit log");
        }
        denials.clear();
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
