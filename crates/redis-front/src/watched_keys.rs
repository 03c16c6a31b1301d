//! `WATCH`: the keys that must not change before `EXEC`.
//!
//! A key with a value has a version, which becomes a condition of the transaction. An absent key has none, and it may be
//! created and deleted again while the client reads it. So `EXEC` first asks the primary whether the key has been absent all
//! along. A key that comes and goes after that does no harm: it was absent for all of the client's reads, and the transaction
//! checks that it is absent at the commit.

use crate::gateway::Gateway;
use crate::reply::Reply;
use crate::steps::by_partition;
use bytes::Bytes;
use dispatcher::KeyVersion;
use futures::TryStreamExt;
use std::collections::{BTreeMap, BTreeSet};
use types::limits::TRANSACTION_KEYS_MAX;
use types::{Condition, Seq};

/// Changes whenever a key is written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Version {
    Present(Seq),
    /// Also changes when another node becomes the primary.
    AbsentSince(Seq),
    /// The key is being written.
    Unsettled,
}

pub(crate) type Conditions = Vec<(Bytes, Condition)>;
pub(crate) type Versions = BTreeMap<Bytes, Version>;

#[derive(Default)]
pub(crate) struct WatchedKeys {
    versions: Versions,
    /// A `WATCH` has failed. That counts as a change, because the client may have sent `EXEC` already.
    has_failed: bool,
}

impl WatchedKeys {
    /// The keys that are not watched yet. The others keep their first version.
    ///
    /// # Errors
    /// If there would be too many for a transaction.
    pub(crate) fn missing(&self, keys: Vec<Bytes>) -> Result<Vec<Bytes>, Reply> {
        let new: BTreeSet<Bytes> = keys.into_iter().filter(|key| !self.versions.contains_key(key)).collect();
        if self.versions.len() + new.len() > TRANSACTION_KEYS_MAX {
            return Err(Reply::error(format!("ERR a connection can watch at most {TRANSACTION_KEYS_MAX} keys")));
        }
        Ok(new.into_iter().collect())
    }

    /// Takes the result of a `WATCH`, and returns its reply.
    pub(crate) fn add(&mut self, versions: Result<Versions, Reply>) -> Reply {
        match versions {
            Ok(versions) => {
                self.versions.extend(versions);
                Reply::OK
            }
            Err(error) => {
                self.has_failed = true;
                error
            }
        }
    }

    /// The conditions for the transaction, or `None` if a key may have changed already.
    pub(crate) async fn into_conditions(self, gateway: &Gateway) -> Result<Option<Conditions>, Reply> {
        if self.has_failed {
            return Ok(None);
        }
        let (mut conditions, mut absent) = (Vec::new(), Versions::new());
        for (key, version) in self.versions {
            match version {
                Version::Present(seq) => conditions.push((key, Condition::Version(seq))),
                Version::AbsentSince(_) => {
                    absent.insert(key.clone(), version);
                    conditions.push((key, Condition::Absent));
                }
                Version::Unsettled => return Ok(None),
            }
        }
        let now = read_versions(gateway, absent.keys().cloned().collect()).await?;
        Ok((now == absent).then_some(conditions))
    }
}

pub(crate) async fn read_versions(gateway: &Gateway, keys: Vec<Bytes>) -> Result<Versions, Reply> {
    let mut versions = Versions::new();
    let mut reads = gateway.collect_each(by_partition(gateway.partition_count()?, &keys));
    while let Some((keys, _memory)) = reads.try_next().await? {
        for (key, collected) in keys {
            let version = match collected {
                KeyVersion::Found(record) => Version::Present(record.seq),
                KeyVersion::Absent { since } => since.map_or(Version::Unsettled, Version::AbsentSince),
            };
            versions.insert(key, version);
        }
    }
    Ok(versions)
}
