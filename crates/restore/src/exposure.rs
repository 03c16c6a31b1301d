//! P93 (nothing opens by itself): data that needed a login or a certificate doesn't go where anyone may read it.

use crate::error::Error;
use crate::source::Restore;
use daemon::{Exit, Failure};
use store::Store;
use types::access::{Identity, Permission, Users};
use types::{Caller, ErrorCode};

/// The prefixes of the keys that a client without a token or a certificate may read.
#[derive(Debug, Default)]
pub struct PublicKeys(Vec<String>);

impl PublicKeys {
    pub(crate) fn new(users: &Users, is_encrypted: bool) -> PublicKeys {
        let anonymous = if is_encrypted { Caller::Anonymous } else { Caller::Unsecured };
        PublicKeys(match Identity::of(users, &anonymous, None) {
            Identity::Unlimited => vec![String::new()],
            Identity::User(anyone) => {
                let reads = anyone.permissions.grants().filter(|grant| grant.permission == Permission::Read);
                reads.map(|grant| grant.prefix.clone()).collect()
            }
            Identity::Unknown(_) => Vec::new(),
        })
    }

    /// A cluster that hides its users from the caller counts as closed: its operator has decided who may read.
    ///
    /// # Errors
    /// If the viewleaders don't answer.
    pub async fn of_cluster(store: &Store) -> Result<PublicKeys, client::Error> {
        match store.users().await {
            Err(client::Error::NotDone { code: ErrorCode::Refused, .. }) => Ok(PublicKeys::default()),
            users => Ok(PublicKeys::new(&users?, store.fingerprint().is_some())),
        }
    }

    /// Whether all keys with this prefix are public.
    pub fn include(&self, prefix: &str) -> bool {
        self.0.iter().any(|public| prefix.starts_with(public))
    }

    /// Whether a key that was not public `before` becomes so, if it moves from `old_prefix` there to `new_prefix` here.
    fn expose(&self, new_prefix: &str, before: &PublicKeys, old_prefix: &str) -> bool {
        let mut rests = self.0.iter().filter_map(|public| match public.strip_prefix(new_prefix) {
            None => new_prefix.starts_with(public).then_some(""),
            rest => rest,
        });
        rests.any(|rest| !before.include(&format!("{old_prefix}{rest}")))
    }
}

fn refusal(advice: &str) -> Error {
    let why = "the backup's keys needed a token or a certificate, but anyone could read them in this cluster";
    Failure::new(Exit::Denied, format!("{why}; {advice}")).into()
}

impl Restore<'_> {
    /// What was public in the backup's cluster. `None` if there is nothing to check. The earliest backups have no users.
    fn public_before(&self, prefix: &str) -> Result<Option<PublicKeys>, Error> {
        let Some(setup) = self.source.setup.as_ref().filter(|_| !self.allows_anyone) else { return Ok(None) };
        let users = setup.users().map_err(Failure::bug)?;
        Ok(Some(PublicKeys::new(&users, setup.was_encrypted(&users))).filter(|public| !public.include(prefix)))
    }

    /// For a restore of a prefix or a namespace. In the backup's own cluster, the present users already apply to these keys.
    pub(crate) async fn refuse_exposing_part(&self, old_prefix: &str, new_prefix: &str) -> Result<(), Error> {
        if self.is_of_other_cluster()
            && let Some(before) = self.public_before(old_prefix)?
            && PublicKeys::of_cluster(&self.store).await?.expose(new_prefix, &before, old_prefix)
        {
            return Err(refusal("close it with users first, or add --allow-anyone"));
        }
        Ok(())
    }

    /// For a whole restore with its users. They close a cluster that has none, unless they need an encryption that it lacks.
    pub(crate) async fn refuse_exposing_all(&self) -> Result<(), Error> {
        let (Some(setup), Some(before)) = (&self.source.setup, self.public_before("")?) else { return Ok(()) };
        let present = self.store.users().await?;
        let will_close = present.is_open() && !setup.was_encrypted(&setup.users().map_err(Failure::bug)?);
        if !will_close && PublicKeys::new(&present, self.store.fingerprint().is_some()).expose("", &before, "") {
            return Err(refusal(
                "restore into one that is encrypted or closed; to accept that, add --allow-anyone, or --keys-only",
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::Epoch;
    use types::access::{ANYONE, User};

    fn with_users(users: &[(&str, &str)]) -> PublicKeys {
        let user = |(name, allowed): &(&str, &str)| User {
            name: (*name).to_owned(),
            permissions: allowed.parse().unwrap(),
            tokens: Vec::new(),
        };
        PublicKeys::new(&Users::new(Epoch(1), users.iter().map(user).collect()).unwrap(), false)
    }

    #[test]
    fn only_keys_that_become_public_are_exposed() {
        let (open, encrypted) = (with_users(&[]), PublicKeys::new(&Users::default(), true));
        let (closed, partly) = (with_users(&[("root", "read,operate")]), with_users(&[(ANYONE, "read:news/")]));
        let write_only = with_users(&[(ANYONE, "write")]);
        for (before, now, prefix, is_exposed) in [
            (&closed, &open, "", true),
            (&encrypted, &open, "pay/", true),
            (&closed, &partly, "", true),
            (&closed, &partly, "news/today", true),
            (&partly, &open, "", true),
            (&closed, &partly, "pay/", false),
            (&partly, &partly, "", false),
            (&partly, &open, "news/", false),
            (&open, &open, "", false),
            (&closed, &encrypted, "", false),
            (&closed, &write_only, "", false),
        ] {
            assert_eq!(now.expose(prefix, before, prefix), is_exposed, "{prefix:?} from {before:?} to {now:?}");
        }
        assert!(partly.expose("news/", &partly, "pay/"));
    }
}
