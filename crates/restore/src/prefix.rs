//! Brings the keys with a prefix back into a running cluster. It shows what would change, and asks first.

use crate::changes::Changes;
use crate::claim::Claim;
use crate::error::Error;
use crate::key_lines::KeyLine;
use crate::key_writer::{Existing, KeyWriter};
use crate::operator::Plan;
use crate::source::{Keys, Restore};
use bytes::Bytes;
use client::{DeleteOutcome, ScanOptions};
use daemon::{Exit, Failure};
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeMap;
use types::{Condition, Seq, namespaces};

const DELETES_AT_ONCE: usize = 64;

/// A key as the cluster has it now.
struct Present {
    value_hash: [u8; 32],
    expires: bool,
    version: Seq,
}

/// Only the restore of a whole cluster, or of a namespace, writes these.
fn is_hidden(key: &[u8]) -> bool {
    namespaces::contains(key) || types::idempotency::is_record(key)
}

impl Restore<'_> {
    /// With `deletes`, keys that were created after the point are deleted.
    ///
    /// # Errors
    /// [`Error::Unfinished`] if a key may have been changed.
    pub async fn prefix(&self, prefix: &str, deletes: bool) -> Result<Changes, Error> {
        if namespaces::are_named_by(prefix.as_bytes()) {
            let why = "these keys belong to etcd namespaces; restore one of those with --namespace";
            return Err(Failure::usage(why).into());
        }
        self.refuse_exposing_part(prefix, prefix).await?;
        self.note_other_cluster();
        let keys = self.source.fetch(prefix.to_owned().into(), self.operator).await?;
        let changes = self.compare(&keys, prefix, deletes, None).await?;
        let what = format!("the prefix {prefix:?}");
        if deletes && changes.keys_at_point() == 0 {
            let warning = format!("warning: at that time, no key began with {prefix:?}; check --prefix and --at");
            self.operator.note(&warning);
        }
        if changes.is_empty() {
            return Ok(changes);
        }
        self.operator.confirm(&Plan { heading: format!("in {what}, this would"), changes: &changes, remark: None })?;
        let write = async |claim: &Claim| Ok(self.write_prefix(&keys, prefix, deletes, claim).await);
        let written = self.with_claim(prefix, write).await?;
        self.audit(&what, written.as_ref().err()).await;
        written.map_err(|cause| self.unfinished(cause, what))
    }

    async fn write_prefix(
        &self,
        keys: &Keys<'_>,
        prefix: &str,
        deletes: bool,
        claim: &Claim,
    ) -> Result<Changes, Error> {
        let changes = self.compare(keys, prefix, deletes, Some(claim)).await?;
        if claim.has_lock() {
            claim.confirm().await?;
        } else {
            self.read_back(keys, prefix, deletes).await?;
            claim.refuse_rivals(prefix).await?;
        }
        Ok(changes)
    }

    /// P70 (one restore at a time): of two restores without locks, the one that writes last finds a mix here.
    async fn read_back(&self, keys: &Keys<'_>, prefix: &str, deletes: bool) -> Result<(), Error> {
        let changed = |key: &[u8]| {
            let key = String::from_utf8_lossy(key);
            let why = format!("another restore or program has changed the key {} meanwhile", key.escape_debug());
            Err(Failure::new(Exit::Denied, why).into())
        };
        let mut remaining = self.present_keys(prefix).await?;
        let mut lines = keys.all_lines();
        while let Some(line) = lines.try_next().await? {
            let is_right = match remaining.remove(&line.key) {
                _ if is_hidden(&line.key) || line.lease().is_some() => true,
                Some(present) => present.value_hash == tls::fingerprint(line.value.as_deref().unwrap_or_default()),
                // Its TTL may have ended.
                None => line.lifetime.is_some(),
            };
            if !is_right {
                return changed(&line.key);
            }
        }
        remaining.keys().next().filter(|_| deletes).map_or(Ok(()), |key| changed(key))
    }

    async fn present_keys(&self, prefix: &str) -> Result<BTreeMap<Bytes, Present>, Error> {
        let options = ScanOptions { prefix: prefix.to_owned().into(), with_lifetimes: true, ..ScanOptions::default() };
        let mut scan = self.store.scan(options);
        let mut keys = BTreeMap::new();
        while let Some(item) = scan.try_next().await? {
            let present = Present {
                value_hash: tls::fingerprint(&item.value),
                expires: item.lifetime.is_some(),
                version: item.version,
            };
            // A copy, because the original keeps its whole page in memory.
            keys.insert(Bytes::copy_from_slice(&item.key), present);
        }
        Ok(keys)
    }

    /// Compares the keys of the point with those of the cluster. With a `claim`, it also makes the changes.
    ///
    /// A key that has its old value and no TTL is not written, so it keeps its version.
    async fn compare(
        &self,
        keys: &Keys<'_>,
        prefix: &str,
        deletes: bool,
        claim: Option<&Claim>,
    ) -> Result<Changes, Error> {
        let mut writer = claim.map(|claim| KeyWriter::with_claim(self.store.clone(), claim.clone(), Existing::Replace));
        // The loop takes out each key that the point has. The keys that remain were created later.
        let mut remaining = self.present_keys(prefix).await?;
        let mut changes = Changes::default();
        let mut lines = keys.all_lines();
        while let Some(line) = lines.try_next().await? {
            let KeyLine { key, value, lifetime, .. } = &line;
            if is_hidden(key) {
                continue;
            }
            let present = remaining.remove(key);
            if line.lease().is_some() {
                changes.of_leases.add(key);
                continue;
            }
            let value_hash = tls::fingerprint(value.as_deref().unwrap_or_default());
            let version = present.as_ref().map(|present| present.version);
            match present {
                None => changes.created.add(key),
                Some(present) if present.value_hash != value_hash => changes.replaced.add(key),
                Some(present) if present.expires || lifetime.is_some() => changes.retimed.add(key),
                Some(_) => {
                    changes.unchanged += 1;
                    continue;
                }
            }
            if let Some(writer) = &mut writer {
                writer.write(0, KeyLine { version, ..line }).await?;
            }
        }
        let group = if deletes { &mut changes.deleted } else { &mut changes.kept };
        for key in remaining.keys() {
            group.add(key);
        }
        if let Some((mut writer, claim)) = writer.zip(claim) {
            writer.finish().await?;
            if deletes {
                let deletions = stream::iter(remaining).map(|(key, present)| self.delete(key, present.version, claim));
                deletions.buffer_unordered(DELETES_AT_ONCE).try_collect::<()>().await?;
            }
        }
        Ok(changes)
    }

    /// Expects the key's version at first, as [`Existing::Replace`] does.
    async fn delete(&self, key: Bytes, version: Seq, claim: &Claim) -> Result<(), Error> {
        claim.check()?;
        let outcome = self.store.delete(key.clone(), Condition::Version(version)).await?;
        if matches!(outcome, DeleteOutcome::ConditionFailed(Some(_))) {
            claim.confirm().await?;
            self.store.delete(key, Condition::None).await?;
        }
        Ok(())
    }
}
