//! P40 (tenants): the authority for tenants, and the certificates that open a namespace.

use super::error::Error;
use super::head::Credential;
use super::name::Name;
use super::namespaces::{Namespaces, Summary};
use bytes::Bytes;
use tls::TenantAuthority;
use types::Condition;
use types::namespaces::AUTHORITY;

/// Each commit of the namespace carries the list.
const CREDENTIALS_MAX: usize = 64;
/// Kamaji, Patroni and APISIX never compact.
const TENANTS_KEEP_FOR_S: u64 = 3600;

fn unusable(why: impl std::fmt::Display) -> Error {
    Error::Authority(why.to_string())
}

fn decode(stored: &[u8]) -> Result<TenantAuthority, Error> {
    TenantAuthority::from_pem(&String::from_utf8_lossy(stored)).map_err(|_| unusable("it is damaged"))
}

impl Namespaces {
    /// The first call creates it.
    ///
    /// # Errors
    /// [`Error::Authority`], [`Error::Store`].
    pub async fn authority(&self) -> Result<TenantAuthority, Error> {
        loop {
            if let Some(stored) = self.stored_authority().await? {
                return decode(&stored);
            }
            let new = TenantAuthority::create(self.store().calendar_ms() / 1000).map_err(unusable)?;
            self.store().put(AUTHORITY.into(), new.to_pem().into(), Condition::Absent).await?;
        }
    }

    /// For a backup.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn stored_authority(&self) -> Result<Option<Bytes>, Error> {
        Ok(self.store().get(AUTHORITY.into()).await?.map(|found| found.value))
    }

    /// Makes a backup's authority this cluster's, unless tenants depend on the present one. Those of namespaces that
    /// `are_from_it` don't. Returns whether it is the same now.
    ///
    /// # Errors
    /// [`Error::Authority`], [`Error::Store`].
    pub async fn restore_authority(&self, stored: Bytes, are_from_it: impl Fn(&Name) -> bool) -> Result<bool, Error> {
        decode(&stored)?;
        let present = self.stored_authority().await?;
        if present.as_ref() == Some(&stored) {
            return Ok(true);
        }
        if present.is_some()
            && self
                .list()
                .await?
                .iter()
                .flatten()
                .any(|summary| !summary.credentials.is_empty() && !are_from_it(&summary.name))
        {
            return Ok(false);
        }
        self.store().put(AUTHORITY.into(), stored, Condition::None).await?;
        Ok(true)
    }

    /// Lets a certificate in. The first one also makes fronts compact by age, unless the operator has chosen how much to keep.
    ///
    /// # Errors
    /// [`Error::Credentials`], [`Error::Missing`], [`Error::Store`].
    pub async fn admit(&self, name: &Name, credential: &Credential) -> Result<Summary, Error> {
        let now_s = self.store().calendar_ms() / 1000;
        self.try_change(name, |head| {
            if head.credentials.is_none() && head.settings.keep_revisions == 0 {
                head.settings.keep_for_s.get_or_insert(TENANTS_KEEP_FOR_S);
            }
            let all = head.credentials.get_or_insert_default();
            if all.len() >= CREDENTIALS_MAX {
                all.retain(|other| other.expires_s >= now_s);
            }
            all.push(credential.clone());
            let too_many =
                || format!("the namespace {name} has {CREDENTIALS_MAX} credentials already; revoke one first");
            if all.len() <= CREDENTIALS_MAX { Ok(()) } else { Err(Error::Credentials(too_many())) }
        })
        .await
    }

    /// # Errors
    /// [`Error::Credentials`], [`Error::Missing`], [`Error::Store`].
    pub async fn revoke(&self, name: &Name, id: &str) -> Result<Summary, Error> {
        let unknown =
            format!("{name} has no credentials {id}; list them with: dhtctl namespace credentials {name} --list");
        self.try_change(name, |head| {
            head.credential(id).ok_or_else(|| Error::Credentials(unknown.clone()))?;
            head.credentials.iter_mut().for_each(|all| all.retain(|credential| credential.id != id));
            Ok(())
        })
        .await
    }
}
