//! P40 (tenants): decides what a sender may do in a namespace. All calls, renewals and events pass [`Gate::rights`].

use super::cluster_users::ClusterUsers;
use super::logins::Logins;
use super::sender::{AuthToken, Certificate, Sender, hash_of_cluster_token};
use crate::api::User;
use crate::machine::{Rights, State};
use crate::namespace::Snapshot;
use crate::refusal::Refusal;
use crate::storage::{Head, Name};
use bytes::Bytes;
use std::sync::Arc;
use tokio::sync::Mutex;
use types::access::{self, ANYONE, Permission, Users};

pub(crate) const REVOKED: Refusal = Refusal::Uncertified("the certificate was revoked, or its namespace was removed");

/// Each namespace has its own.
#[derive(Debug)]
pub(crate) struct Gate {
    namespace: Name,
    /// What the permissions of the cluster's users must cover.
    prefix: String,
    cluster_users: ClusterUsers,
    logins: Arc<Logins>,
    /// The namespace hashes one password at a time, so a flood of logins holds up no other namespace.
    passwords: Mutex<()>,
}

impl Gate {
    pub(crate) fn new(namespace: &Name, cluster_users: ClusterUsers, logins: Arc<Logins>) -> Gate {
        Gate {
            namespace: namespace.clone(),
            prefix: namespace.prefix(),
            cluster_users,
            logins,
            passwords: Mutex::default(),
        }
    }

    /// `head` and `state` are those that answer the request, so a revocation or a change of a role counts at once.
    pub(crate) fn rights(
        &self,
        sender: &Sender,
        needs: &[Permission],
        head: &Head,
        state: &State,
    ) -> Result<Rights, Refusal> {
        check_credentials(sender, head)?;
        if !state.accounts.is_enabled {
            return self.check_in_cluster(sender, needs).map(|()| Rights::ALL);
        }
        // The cluster's users keep their permissions, unless the namespace has a user with the same name.
        let user = match (&sender.token, sender.common_name()) {
            (AuthToken::OfLogin(token), _) => self.logins.user_with(token, &self.namespace, state)?,
            (AuthToken::OfCluster(_), _) => return self.check_in_cluster(sender, needs).map(|()| Rights::ALL),
            (AuthToken::Missing, None) => return Err(Refusal::UserEmpty),
            (AuthToken::Missing, Some(name)) => match state.accounts.users.get(name) {
                Some(user) => user,
                None if self.is_cluster_user(sender, needs) => return Ok(Rights::ALL),
                None => return Err(Refusal::PermissionDenied),
            },
        };
        Ok(Rights::of(user, state))
    }

    /// The cluster's users don't matter for a tenant.
    fn check_in_cluster(&self, sender: &Sender, needs: &[Permission]) -> Result<(), Refusal> {
        if sender.is_tenant() {
            return Ok(());
        }
        permit(&*self.cluster_users.known()?, sender, needs, &self.prefix)
    }

    fn is_cluster_user(&self, sender: &Sender, needs: &[Permission]) -> bool {
        let has_users = self.cluster_users.known().is_ok_and(|users| !users.is_open());
        !sender.is_tenant() && has_users && self.check_in_cluster(sender, needs).is_ok()
    }

    pub(crate) fn cluster_has_user(&self, name: &str) -> bool {
        self.cluster_users.known().is_ok_and(|users| users.get(name).is_some())
    }

    /// For use while the front has no state. Only decides whether the sender may wait for one, or learn why there is none.
    pub(crate) fn check_without_state(&self, sender: &Sender, needs: &[Permission]) -> Result<(), Refusal> {
        match &sender.token {
            AuthToken::OfLogin(token) if self.logins.name_in(token, &self.namespace).is_some() => Ok(()),
            AuthToken::Missing if sender.common_name().is_some() => Ok(()),
            _ => self.check_in_cluster(sender, needs),
        }
    }

    /// Waits for the tenant CA or for newer users of the cluster, so that a new user or permission counts at once.
    pub(crate) async fn catch_up(
        &self,
        sender: &Sender,
        needs: &[Permission],
        has_own_users: bool,
    ) -> Result<(), Refusal> {
        match sender.token {
            AuthToken::OfLogin(_) if has_own_users => self.logins.tenant_ca().await.map(drop),
            AuthToken::Missing if has_own_users => Ok(()),
            _ if sender.is_tenant() => Ok(()),
            _ => self.cluster_users.check_with_newest_users(|users| permit(users, sender, needs, &self.prefix)).await,
        }
    }

    /// Returns a token. For a user of the cluster, the password is the token.
    pub(crate) async fn log_in(
        &self,
        sender: &Sender,
        name: &str,
        password: String,
        snapshot: Arc<Snapshot>,
    ) -> Result<String, Refusal> {
        check_credentials(sender, &snapshot.head)?;
        let accounts = &snapshot.state.accounts;
        let has_own_users = accounts.is_enabled;
        let user: Option<User> = accounts.users.get(name).cloned();
        drop(snapshot);
        let hash = hash_of_cluster_token(&password);
        if !sender.is_tenant() && (!has_own_users || hash.is_some()) {
            let identify = |users: &Users| match hash.and_then(|hash| users.with_token(hash)) {
                Some(user) if user.name == name => Ok(()),
                _ if users.is_open() => Err(Refusal::AuthenticationOff),
                _ => Err(Refusal::AuthenticationFailed),
            };
            return match self.cluster_users.check_with_newest_users(identify).await {
                Ok(()) => Ok(password),
                Err(_) if has_own_users => Err(Refusal::AuthenticationFailed),
                Err(why) => Err(why),
            };
        }
        if !has_own_users {
            return Err(Refusal::AuthenticationOff);
        }
        let user = user.ok_or(Refusal::AuthenticationFailed)?;
        self.logins.verify(&self.passwords, password, &user.password).await?;
        self.logins.token(&self.namespace, &user).await
    }

    pub(crate) async fn hash(&self, password: String) -> Result<Bytes, Refusal> {
        self.logins.hash(&self.passwords, password).await
    }

    /// Notes a denial in the audit log, and ignores other refusals. `tried` is the user in a login that has failed.
    pub(crate) fn audit(&self, sender: &Sender, tried: Option<&str>, call: &str, refusal: &Refusal) {
        use Refusal::{AuthenticationFailed, InvalidAuthToken, PermissionDenied, UserEmpty};
        if !matches!(refusal, AuthenticationFailed | InvalidAuthToken | PermissionDenied | UserEmpty) {
            return;
        }
        let in_cluster = |hash| {
            let users = self.cluster_users.known().ok()?;
            users.with_token(hash).map(|user| user.name.clone())
        };
        let by_token = match &sender.token {
            AuthToken::OfLogin(token) => self.logins.name_in(token, &self.namespace),
            AuthToken::OfCluster(hash) => hash.and_then(in_cluster),
            AuthToken::Missing => None,
        };
        let who = tried.or(by_token.as_deref()).or(sender.common_name()).unwrap_or("unknown");
        self.cluster_users.deny(
            who,
            sender.address,
            format!("{call} in the etcd namespace {}: {refusal}", self.namespace),
        );
    }
}

/// P49 (revoked): a tenant's certificate counts while the head lists it.
pub(crate) fn check_credentials(sender: &Sender, head: &Head) -> Result<(), Refusal> {
    match &sender.certificate {
        Certificate::OfTenant(holder) if head.credential(&holder.id).is_none() => Err(REVOKED),
        _ => Ok(()),
    }
}

/// Decides by the permissions that the cluster's users have for the namespace's keys.
fn permit(users: &Users, sender: &Sender, needs: &[Permission], prefix: &str) -> Result<(), Refusal> {
    let may = |user: &Arc<access::User>| needs.iter().all(|need| user.permissions.allow(*need, prefix.as_bytes()));
    let (user, otherwise) = match (&sender.token, &sender.certificate) {
        (AuthToken::OfCluster(hash), _) => {
            let user = hash.and_then(|hash| users.with_token(hash)).ok_or(Refusal::InvalidAuthToken)?;
            (Some(user), Refusal::PermissionDenied)
        }
        // An encrypted port is meant for other machines, and must not be open to them by accident.
        (_, Certificate::Missing { is_encrypted: true }) if users.is_open() => return Err(Refusal::UserEmpty),
        _ if users.is_open() => return Ok(()),
        (_, Certificate::Missing { .. }) => (users.get(ANYONE), Refusal::UserEmpty),
        _ => (sender.common_name().and_then(|name| users.get(name)), Refusal::PermissionDenied),
    };
    if user.is_some_and(may) { Ok(()) } else { Err(otherwise) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::Epoch;

    const READ: &[Permission] = &[Permission::Read];
    const PLAIN: Certificate = Certificate::Missing { is_encrypted: false };

    fn sender(certificate: Certificate, token: Option<&str>) -> Sender {
        Sender { address: [127, 0, 0, 1].into(), certificate, token: AuthToken::Missing }.with_token(token)
    }

    fn named(name: &str) -> Sender {
        sender(Certificate::Named(name.into()), None)
    }

    #[test]
    fn permissions_are_those_for_the_prefix() {
        let token = client::Token::from_random([1; _]);
        let ann =
            access::User { name: "ann".into(), permissions: "read:a/".parse().unwrap(), tokens: vec![token.hash()] };
        let users = Users::new(Epoch(1), vec![ann]).unwrap();
        for ann in [sender(PLAIN, Some(token.reveal())), named("ann")] {
            assert_eq!(permit(&users, &ann, READ, "a/"), Ok(()));
            assert_eq!(permit(&users, &ann, READ, "b/"), Err(Refusal::PermissionDenied));
            assert_eq!(
                permit(&users, &ann, &[Permission::Read, Permission::Write], "a/"),
                Err(Refusal::PermissionDenied)
            );
        }
        assert_eq!(permit(&users, &named("bob"), READ, "a/"), Err(Refusal::PermissionDenied));
        assert_eq!(permit(&users, &sender(PLAIN, Some("guess")), READ, "a/"), Err(Refusal::InvalidAuthToken));
        assert_eq!(permit(&users, &sender(PLAIN, None), READ, "a/"), Err(Refusal::UserEmpty));
    }

    #[test]
    fn without_users_an_encrypted_port_needs_a_certificate() {
        let open = |sender| permit(&Users::default(), &sender, READ, "a/");
        assert_eq!(open(sender(PLAIN, None)), Ok(()));
        assert_eq!(open(named("bob")), Ok(()));
        assert_eq!(open(sender(Certificate::Missing { is_encrypted: true }, None)), Err(Refusal::UserEmpty));
        assert_eq!(open(sender(PLAIN, Some("guess"))), Err(Refusal::InvalidAuthToken));
    }
}
