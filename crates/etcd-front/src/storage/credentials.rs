//! P40 (tenants): the tenant CA, and the certificates that open a namespace.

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
    /// The tenant CA. The first call creates it.
    ///
    /// # Errors
    /// [`Error::Authority`], [`Error::Store`].
    pub async fn authority(&self) -> Result<TenantAuthority, Error> {
        loop {
            if let Some(stored) = self.stored_authority().await? {
                return decode(&stored);
            }
            let new = TenantAuthority::create(self.store().wall_clock_ms() / 1000).map_err(unusable)?;
            self.store().put(AUTHORITY.into(), new.to_pem().into(), Condition::Absent).await?;
        }
    }

    /// The tenant CA as it is stored, for a backup.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn stored_authority(&self) -> Result<Option<Bytes>, Error> {
        Ok(self.store().get(AUTHORITY.into()).await?.map(|found| found.value))
    }

    /// Installs a backup's tenant CA, unless a namespace has credentials from the present one. `are_from_it` tells
    /// whether a namespace's credentials come from the backup's CA. Returns whether the cluster has that CA now.
    ///
    /// # Errors
    /// [`Error::Authority`], [`Error::Store`].
    pub async fn restore_authority(&self, stored: Bytes, are_from_it: impl Fn(&Name) -> bool) -> Result<bool, Error> {
        decode(&stored)?;
        let present = self.stored_authority().await?;
        if present.as_ref() == Some(&stored) {
            return Ok(true);
        }
        if present.is_some() {
            let summaries = self.list().await?;
            let needs_present = |summary: &Summary| !summary.credentials.is_empty() && !are_from_it(&summary.name);
            if summaries.iter().flatten().any(needs_present) {
                return Ok(false);
            }
        }
        self.store().put(AUTHORITY.into(), stored, Condition::None).await?;
        Ok(true)
    }

    /// Lets a certificate in. The first one also makes fronts compact by age, unless the operator has chosen how much to keep.
    ///
    /// # Errors
    /// [`Error::Credentials`], [`Error::Missing`], [`Error::Store`].
    pub async fn admit(&self, name: &Name, credential: &Credential) -> Result<Summary, Error> {
        let now_s = self.store().wall_clock_ms() / 1000;
        self.try_change(name, |head| {
            if head.credentials.is_none() && head.settings.keep_revisions == 0 {
                head.settings.keep_for_s.get_or_insert(TENANTS_KEEP_FOR_S);
            }
            let all = head.credentials.get_or_insert_default();
            if all.len() >= CREDENTIALS_MAX {
                all.retain(|other| other.expires_s >= now_s);
            }
            all.push(credential.clone());
            if all.len() > CREDENTIALS_MAX {
                let why = format!("the namespace {name} has {CREDENTIALS_MAX} credentials already; revoke one first");
                return Err(Error::Credentials(why));
            }
            Ok(())
        })
        .await
    }

    /// # Errors
    /// [`Error::Credentials`], [`Error::Missing`], [`Error::Store`].
    pub async fn revoke(&self, name: &Name, id: &str) -> Result<Summary, Error> {
        let unknown =
            format!("{name} has no credentials {id}; list them with: dhtctl namespace credentials {name} --list");
        self.try_change(name, |head| {
            if head.credential(id).is_none() {
                return Err(Error::Credentials(unknown.clone()));
            }
            if let Some(all) = &mut head.credentials {
                all.retain(|credential| credential.id != id);
            }
            Ok(())
        })
        .await
    }
}
