//! The users and settings in a backup.

use crate::error::Error;
use crate::operator::Operator;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use client::Configure;
use daemon::Failure;
use etcd_front::Namespaces;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use store::Store;
use types::ErrorCode;
use types::access::{self, ANYONE, Permissions, Users};
use wire::v1;

/// A part of `backup.json`. The names are those of the format.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Setup {
    replication: u32,
    replace_after_ms: u64,
    rebalance_bytes_per_second: u64,
    moves_per_node: u32,
    users: Vec<User>,
    /// Of all fields before this one. Version 0.2 checks the rest of the file without knowing this part.
    crc32c: u32,
    /// The fingerprint of the cluster's authority, or nothing in a cluster without encryption. Version 0.3 doesn't know it, so the
    /// checksum leaves it out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    authority: Option<String>,
    /// The certificate and the key of the tenants' authority. The checksum leaves it out for the same reason, so it has its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tenants: Option<(String, u32)>,
    /// When a single backup in files was made, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_ms: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct User {
    name: String,
    /// The number of each permission, with its prefix.
    grants: Vec<(u32, String)>,
    /// In base64.
    token_hashes: Vec<String>,
}

impl Setup {
    /// # Errors
    /// If the cluster doesn't answer, or refuses.
    pub async fn of_cluster(store: &Store, operator: &dyn Operator) -> Result<Setup, client::Error> {
        let tenants = store.get(types::namespaces::AUTHORITY.into()).await?.map(|found| found.value);
        let settings = store.settings().await?;
        let users = store.users_for_backup().await?.unwrap_or_else(|| {
            operator.note("the backup has no users, because the viewleaders are of an earlier version");
            Users::default()
        });
        let user = |v1::User { name, grants, token_hashes }| User {
            name,
            grants: grants.into_iter().map(|grant| (grant.permission, grant.prefix)).collect(),
            token_hashes: token_hashes.iter().map(|hash| BASE64_STANDARD.encode(hash)).collect(),
        };
        let setup = Setup {
            replication: settings.replication,
            replace_after_ms: settings.replace_after_ms,
            rebalance_bytes_per_second: settings.fill_bytes_per_second,
            moves_per_node: settings.moves_per_node,
            users: v1::Users::from(&users).users.into_iter().map(user).collect(),
            crc32c: 0,
            time_ms: None,
            authority: Some(authority_of(store)),
            tenants: tenants.map(|pem| (String::from_utf8_lossy(&pem).into_owned(), crc32c::crc32c(&pem))),
        };
        Ok(Setup { crc32c: setup.checksum(), ..setup })
    }

    /// As a point of an archive stores it.
    pub fn text(&self) -> String {
        serde_json::to_string(self).expect("it has only numbers and text")
    }

    /// # Errors
    /// Why the text is damaged.
    pub(crate) fn parse(text: &str) -> Result<Setup, String> {
        let setup: Setup = serde_json::from_str(text).map_err(|error| error.to_string())?;
        setup.users().map(|_| setup)
    }

    fn checksum(&self) -> u32 {
        crc32c::crc32c(
            &serde_json::to_vec(&Setup { crc32c: 0, authority: None, tenants: None, time_ms: None, ..self.clone() })
                .unwrap_or_default(),
        )
    }

    /// # Errors
    /// Why this part is damaged.
    pub(crate) fn users(&self) -> Result<Users, String> {
        if self.checksum() != self.crc32c
            || self.tenants.iter().any(|(pem, sum)| crc32c::crc32c(pem.as_bytes()) != *sum)
        {
            return Err("the checksum of its users and settings is wrong".to_owned());
        }
        let bytes = |text: &String| BASE64_STANDARD.decode(text).map(Bytes::from).map_err(|error| error.to_string());
        let user = |user: &User| {
            let grants =
                user.grants.iter().cloned().map(|(permission, prefix)| v1::Grant { permission, prefix }).collect();
            let token_hashes = user.token_hashes.iter().map(bytes).collect::<Result<_, _>>()?;
            Ok(v1::User { name: user.name.clone(), grants, token_hashes })
        };
        let users = self.users.iter().map(user).collect::<Result<_, String>>()?;
        Users::try_from(v1::Users { changed_at: 0, users }).map_err(|error| error.to_string())
    }

    /// The credentials of the backup's namespaces need it.
    pub(crate) async fn restore_tenants(&self, store: &Store, operator: &dyn Operator) -> Result<(), Error> {
        let Some((pem, _)) = self.tenants.clone() else { return Ok(()) };
        if !Namespaces::new(store.clone()).restore_authority(pem.into(), |_| false).await? {
            operator.note("warning: this cluster has other tenants, so those of the backup need new credentials");
        }
        Ok(())
    }

    /// Whether it has tokens of users, or tenants with certificates.
    pub(crate) fn has_credentials(&self) -> bool {
        self.tenants.is_some() || self.users.iter().any(|user| !user.token_hashes.is_empty())
    }

    /// Users come last, because they may lock the caller out. Returns how many were added, and a sentence about their tokens.
    pub(crate) async fn restore(&self, store: &Store, operator: &dyn Operator) -> Result<(usize, String), Error> {
        let now = store.settings().await?;
        let settings = Configure {
            replication: None,
            // An equal value may be that of the viewleaders' flag, which should go on to count.
            replace_after_ms: Some(self.replace_after_ms).filter(|after_ms| *after_ms != now.replace_after_ms),
            fill_bytes_per_second: Some(self.rebalance_bytes_per_second),
            moves_per_node: Some(self.moves_per_node),
        };
        store.configure(settings).await?;
        // The new cluster is never made less safe than it was founded.
        if self.replication > now.replication {
            let more = Configure { replication: self.replication.try_into().ok(), ..Configure::default() };
            match store.configure(more).await {
                Err(client::Error::NotDone { code: ErrorCode::Refused, message }) => {
                    operator.note(&format!("the replication stays at {}: {message}", now.replication));
                }
                outcome => outcome?,
            }
        }
        let (users, present) = (self.users().map_err(Failure::bug)?, store.users().await?);
        let kept: Vec<&str> = users.iter().map(|user| &*user.name).filter(|name| present.get(name).is_some()).collect();
        if !kept.is_empty() {
            operator.note(&format!("these users of this cluster stay as they are: {}", kept.join(", ")));
        }
        let added = users.iter().len() - kept.len();
        if added == 0 {
            return Ok((0, String::new()));
        }
        // Version 0.3 didn't note the authority. But only certificates give a user who has no token.
        let has_certificate = |user: &Arc<access::User>| user.tokens.is_empty() && user.name != ANYONE;
        let was_encrypted = self.authority.as_ref().map_or(users.iter().any(has_certificate), |it| !it.is_empty());
        let (users, tokens) = match authority_of(store) {
            new if !new.is_empty() && self.authority.as_ref() != Some(&new) => {
                (users, format!("; each token must now end with a dot and this cluster's fingerprint, {new}"))
            }
            new if new.is_empty() && was_encrypted => {
                let tokens =
                    "; this cluster is not encrypted, so their tokens work only without the dot and what follows it";
                (if present.is_open() { left_open(&users, operator)? } else { users }, tokens.to_owned())
            }
            _ => (users, ", with their old tokens".to_owned()),
        };
        store.restore_users(&users).await?;
        Ok((added, tokens))
    }
}

fn authority_of(store: &Store) -> String {
    store.fingerprint().iter().flatten().map(|byte| format!("{byte:02x}")).collect()
}

/// No certificate and no token of an encrypted cluster works in a plain one as it is, so its users would lock the operator out.
fn left_open(users: &Users, operator: &dyn Operator) -> Result<Users, Failure> {
    operator.note("warning: this cluster stays open to everyone; to close it, run: dhtctl user remove anyone");
    let anyone = access::User { name: ANYONE.to_owned(), permissions: Permissions::all(), tokens: Vec::new() };
    let others = users.iter().filter(|user| user.name != ANYONE).map(|user| access::User::clone(user));
    let mut all: Vec<_> = others.chain([anyone]).collect();
    all.sort_by(|a, b| a.name.cmp(&b.name));
    Users::new(users.changed_at(), all).map_err(Failure::bug)
}
