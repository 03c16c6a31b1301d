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
    /// The checksum of all fields before this one. The manifest's checksum doesn't cover them: it is the same as in backups of 0.2.
    crc32c: u32,
    /// The fingerprint of the cluster's certificate authority. It is empty if the cluster is not encrypted. Backups of 0.3 lack
    /// this field, and the checksum leaves it out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    authority: Option<String>,
    /// The certificate and the key of the tenants' certificate authority, in PEM. The checksum leaves this field out, too. So the PEM
    /// text comes with its own checksum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tenants: Option<(String, u32)>,
    /// The nodes of a group, if an operator has chosen a number. The checksum leaves it out as well.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    group_size: Option<u32>,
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

/// The users that a restore has added.
#[derive(Default)]
pub(crate) struct AddedUsers {
    pub(crate) count: usize,
    /// How their tokens work now, as the end of a sentence.
    pub(crate) about_tokens: String,
}

/// The new cluster may be too small for a setting. The restore goes on without it.
fn note_refusal(
    outcome: Result<(), client::Error>,
    result: &str,
    operator: &dyn Operator,
) -> Result<(), client::Error> {
    let Err(client::Error::NotDone { code: ErrorCode::Refused, message }) = &outcome else { return outcome };
    operator.note(&format!("{result}: {message}"));
    Ok(())
}

impl User {
    fn from_wire(user: v1::User) -> User {
        let v1::User { name, grants, token_hashes } = user;
        let grants = grants.into_iter().map(|grant| (grant.permission, grant.prefix)).collect();
        let token_hashes = token_hashes.iter().map(|hash| BASE64_STANDARD.encode(hash)).collect();
        User { name, grants, token_hashes }
    }

    fn to_wire(&self) -> Result<v1::User, String> {
        let grants = self.grants.iter().cloned().map(|(permission, prefix)| v1::Grant { permission, prefix }).collect();
        let mut token_hashes = Vec::new();
        for text in &self.token_hashes {
            let hash = BASE64_STANDARD.decode(text).map_err(|error| error.to_string())?;
            token_hashes.push(Bytes::from(hash));
        }
        Ok(v1::User { name: self.name.clone(), grants, token_hashes })
    }
}

impl Setup {
    /// # Errors
    /// If the cluster doesn't answer, or refuses.
    pub async fn of_cluster(store: &Store) -> Result<Setup, client::Error> {
        let tenants = store.get(types::namespaces::AUTHORITY.into()).await?.map(|found| found.value);
        let settings = store.settings().await?;
        let users = store.users_for_backup().await?;
        let mut setup = Setup {
            replication: settings.replication,
            replace_after_ms: settings.replace_after_ms,
            rebalance_bytes_per_second: settings.fill_bytes_per_second,
            moves_per_node: settings.moves_per_node,
            group_size: settings.group_size,
            users: v1::Users::from(&users).users.into_iter().map(User::from_wire).collect(),
            crc32c: 0,
            time_ms: None,
            authority: Some(fingerprint_of(store)),
            tenants: tenants.map(|pem| (String::from_utf8_lossy(&pem).into_owned(), crc32c::crc32c(&pem))),
        };
        setup.crc32c = setup.checksum();
        Ok(setup)
    }

    /// The form in which a point of an archive stores it.
    pub fn text(&self) -> String {
        serde_json::to_string(self).expect("it has only numbers and text")
    }

    /// # Errors
    /// Why the text is damaged.
    pub(crate) fn parse(text: &str) -> Result<Setup, String> {
        let setup: Setup = serde_json::from_str(text).map_err(|error| error.to_string())?;
        setup.users()?;
        Ok(setup)
    }

    fn checksum(&self) -> u32 {
        let covered =
            Setup { crc32c: 0, authority: None, tenants: None, group_size: None, time_ms: None, ..self.clone() };
        let text = serde_json::to_vec(&covered).unwrap_or_default();
        crc32c::crc32c(&text)
    }

    /// Verifies the checksums, and decodes the users.
    ///
    /// # Errors
    /// Why this part is damaged.
    pub(crate) fn users(&self) -> Result<Users, String> {
        let are_tenants_intact = self.tenants.as_ref().is_none_or(|(pem, sum)| crc32c::crc32c(pem.as_bytes()) == *sum);
        if self.checksum() != self.crc32c || !are_tenants_intact {
            return Err("the checksum of its users and settings is wrong".to_owned());
        }
        let users = self.users.iter().map(User::to_wire).collect::<Result<_, String>>()?;
        Users::try_from(v1::Users { changed_at: 0, users }).map_err(|error| error.to_string())
    }

    /// Restores the tenants' certificate authority. Without it, the credentials of the backup's namespaces don't work.
    pub(crate) async fn restore_tenants(&self, store: &Store, operator: &dyn Operator) -> Result<(), Error> {
        let Some((pem, _)) = self.tenants.clone() else { return Ok(()) };
        let is_restored = Namespaces::new(store.clone()).restore_authority(pem.into(), |_| false).await?;
        if !is_restored {
            operator.note("warning: this cluster has other tenants, so those of the backup need new credentials");
        }
        Ok(())
    }

    /// Whether it has tokens of users, or tenants with certificates.
    pub(crate) fn has_credentials(&self) -> bool {
        self.tenants.is_some() || self.users.iter().any(|user| !user.token_hashes.is_empty())
    }

    pub(crate) async fn restore_settings(&self, store: &Store, operator: &dyn Operator) -> Result<(), Error> {
        let now = store.settings().await?;
        // An equal value may come from the viewleaders' flag. Storing it would override that flag from then on.
        let replace_after_ms =
            if self.replace_after_ms == now.replace_after_ms { None } else { Some(self.replace_after_ms) };
        let settings = Configure {
            replication: None,
            replace_after_ms,
            fill_bytes_per_second: Some(self.rebalance_bytes_per_second),
            moves_per_node: Some(self.moves_per_node),
        };
        store.configure(settings).await?;
        // A restore may raise the new cluster's replication, but never lowers it.
        if self.replication > now.replication {
            let more = Configure { replication: self.replication.try_into().ok(), ..Configure::default() };
            note_refusal(
                store.configure(more).await,
                &format!("the replication stays at {}", now.replication),
                operator,
            )?;
        }
        if let Some(nodes) = self.group_size {
            note_refusal(store.set_group_size(nodes).await, "the group-size stays as it is", operator)?;
        }
        Ok(())
    }

    /// Adds the users that the cluster lacks. They may lock the caller out.
    pub(crate) async fn restore_users(&self, store: &Store, operator: &dyn Operator) -> Result<AddedUsers, Error> {
        let mut users = self.users().map_err(Failure::bug)?;
        let present = store.users().await?;
        let kept: Vec<&str> = users.iter().map(|user| &*user.name).filter(|name| present.get(name).is_some()).collect();
        if !kept.is_empty() {
            operator.note(&format!("these users of this cluster stay as they are: {}", kept.join(", ")));
        }
        let count = users.iter().len() - kept.len();
        if count == 0 {
            return Ok(AddedUsers::default());
        }
        let fingerprint = fingerprint_of(store);
        let is_encrypted = !fingerprint.is_empty();
        let about_tokens = if is_encrypted && self.authority.as_ref() != Some(&fingerprint) {
            format!("; each token must now end with a dot and this cluster's fingerprint, {fingerprint}")
        } else if !is_encrypted && self.was_encrypted(&users) {
            if present.is_open() {
                users = left_open(&users, operator)?;
            }
            "; this cluster is not encrypted, so their tokens work only without the dot and what follows it".to_owned()
        } else {
            ", with their old tokens".to_owned()
        };
        store.restore_users(&users).await?;
        Ok(AddedUsers { count, about_tokens })
    }

    pub(crate) fn was_encrypted(&self, users: &Users) -> bool {
        match &self.authority {
            Some(fingerprint) => !fingerprint.is_empty(),
            // Version 0.3 didn't store the fingerprint. But a user without a token must have used a certificate.
            None => users.iter().any(|user| user.tokens.is_empty() && user.name != ANYONE),
        }
    }
}

/// The fingerprint of the cluster's certificate authority, in hex. It is empty if the cluster is not encrypted.
fn fingerprint_of(store: &Store) -> String {
    let Some(fingerprint) = store.fingerprint() else { return String::new() };
    fingerprint.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The users, with all permissions for `anyone`. The certificates and tokens of an encrypted cluster don't work unchanged in a plain
/// cluster, so its users alone would lock the operator out. Only a restore with `--allow-anyone` gets here.
fn left_open(users: &Users, operator: &dyn Operator) -> Result<Users, Failure> {
    operator.note("this cluster stays open to everyone; to close it, run: dhtctl user remove anyone");
    let anyone = access::User { name: ANYONE.to_owned(), permissions: Permissions::all(), tokens: Vec::new() };
    let others = users.iter().filter(|user| user.name != ANYONE).map(|user| access::User::clone(user));
    let mut all: Vec<_> = others.chain([anyone]).collect();
    all.sort_by(|a, b| a.name.cmp(&b.name));
    Users::new(users.changed_at(), all).map_err(Failure::bug)
}
