//! Brings a whole backup back, into a cluster without keys.
//!
//! The restore checks all that it needs before it writes anything. If it is interrupted, the next run continues it: see [`Journal`].
//!
//! # Fencing tokens
//!
//! Programs outside of the cluster may remember the newest fencing token that they have seen, and refuse older ones. So the new
//! cluster must not issue a token that the old cluster has issued, and the old cluster may have issued any number of tokens since the
//! backup. Therefore the new cluster continues far above the backup's newest token, and also above a number that grows with time.
//! That keeps tokens growing if the same backup is restored a second time.
//!
//! Versions and lease IDs need not grow, but must not repeat. They begin after that number, too: P34 (versions after a restore).

use crate::claim::Claim;
use crate::error::Error;
use crate::files::PARTITIONS_AT_ONCE;
use crate::journal::Journal;
use crate::key_writer::{Existing, KeyWriter};
use crate::operator::{Meter, Stage};
use crate::source::{Keys, Restore};
use bytes::Bytes;
use client::ScanOptions;
use daemon::{Exit, Failure};
use etcd_front::{Name, Namespaces, Part, Summary};
use futures::stream::{StreamExt, TryStreamExt};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use types::idempotency::is_record;
use types::limits::numbers_unused_at;
use types::namespaces::USED_NAMES;
use types::{ErrorCode, FencingToken};

/// More tokens or versions than a cluster issues between two backups.
const NUMBERS_BETWEEN_BACKUPS: u64 = 1 << 32;
/// The pause before the restore asks the storage nodes again whether they use the new versions.
const ASK_PAUSE: Duration = Duration::from_millis(50);
/// How long the restore waits for all storage nodes to use the new versions.
const VERSIONS_WAIT_MAX: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, Default)]
pub struct RestoredCluster {
    /// Without the keys in which namespaces are stored.
    pub keys: u64,
    /// In the order of their names.
    pub namespaces: Vec<Summary>,
    /// The number of keys that depended on leases, and are left out.
    pub of_leases: u64,
    /// The number of users that were added.
    pub users: usize,
    /// How the tokens of those users work now, as the end of a sentence.
    pub about_tokens: String,
}

#[derive(Default)]
struct RestoredPartition {
    keys: u64,
    of_leases: u64,
    /// The heads of etcd namespaces. They are written after all partitions.
    heads: Vec<(Name, Bytes)>,
}

impl Restore<'_> {
    /// With `keys_only`, users and settings are left out.
    ///
    /// # Errors
    /// [`Error::Unfinished`] if a key may have been written.
    pub async fn whole(&self, keys_only: bool) -> Result<RestoredCluster, Error> {
        // Reading the backup may take long. So the restore checks that the cluster is unused both before and after it.
        self.check_cluster(keys_only).await?;
        let keys = self.source.fetch(Bytes::new(), self.operator).await?;
        let write = async |claim: &Claim| {
            let journal = self.begin(claim).await?;
            let outcome = self.write_tenants_and_keys(&keys, &journal, claim).await;
            Ok((journal, outcome))
        };
        // The claim ends before the users are restored, because they may keep this command from releasing it.
        let (journal, outcome) = self.with_claim("", write).await?;
        let outcome = match outcome {
            Ok(restored) if !keys_only => self.write_settings_and_users(restored).await,
            outcome => outcome,
        };
        journal.close(outcome.is_ok()).await;
        let restored = outcome.map_err(|cause| self.unfinished(cause, "the backup".to_owned()))?;
        if self.source.setup.as_ref().is_some_and(|setup| setup.has_credentials()) {
            self.operator.note(
                "warning: tokens and tenants' credentials that were revoked after this point work again; revoke them once more",
            );
        }
        Ok(restored)
    }

    /// Makes the checks of [`Restore::whole`] and counts its keys, but changes nothing.
    ///
    /// # Errors
    /// The errors that would stop the restore before it writes.
    pub async fn rehearse_whole(&self, keys_only: bool) -> Result<RestoredCluster, Error> {
        self.check_cluster(keys_only).await?;
        let keys = self.source.fetch(Bytes::new(), self.operator).await?;
        let mut counted = RestoredCluster::default();
        for index in 0..self.source.partitions() {
            let mut lines = keys.lines(index);
            while let Some(line) = lines.try_next().await? {
                match Name::of_key(&line.key) {
                    _ if line.lease().is_some() => counted.of_leases += 1,
                    None if line.key == USED_NAMES || is_record(&line.key) => {}
                    None => counted.keys += 1,
                    Some((name, Part::Head)) => {
                        counted.namespaces.extend(line.value.and_then(|head| Summary::of_stored(&name, head)));
                    }
                    Some((_, Part::Body | Part::Hint)) => {}
                }
            }
        }
        counted.namespaces.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(counted)
    }

    /// With `keys_only`, the operator has chosen to do without the backup's users.
    async fn check_cluster(&self, keys_only: bool) -> Result<(), Error> {
        self.open_journal().await?;
        if keys_only { Ok(()) } else { self.refuse_exposing_all().await }
    }

    async fn begin(&self, claim: &Claim) -> Result<Journal<'_>, Error> {
        let journal = self.open_journal().await?;
        if journal.is_continued {
            self.operator.note("continuing an unfinished restore; keys that exist stay as they are");
        } else {
            let now_ms = self.store.wall_clock_ms();
            let last_retired = retired_tokens(self.source.tokens_issued(), now_ms);
            self.store.retire_tokens(last_retired).await?;
            let offset = version_offset(self.source.version_max(), now_ms);
            claim.check()?;
            self.begin_versions_after(offset).await?;
        }
        claim.confirm().await?;
        Ok(journal)
    }

    async fn open_journal(&self) -> Result<Journal<'_>, Error> {
        let journal = Journal::open(self).await?;
        if !journal.is_continued {
            self.refuse_used_cluster().await?;
        }
        Ok(journal)
    }

    async fn refuse_used_cluster(&self) -> Result<(), Error> {
        let first = ScanOptions { limit: Some(1), keys_only: true, ..ScanOptions::default() };
        let key = match self.store.scan(first).try_next().await? {
            Some(item) => Some(item.key),
            None => Namespaces::new(self.store.clone()).any_key().await?,
        };
        let Some(key) = key else { return Ok(()) };
        let why = match Name::of_key(&key) {
            Some((name, _)) => format!(
                "the cluster has keys already, those of the etcd namespace {name}; restore into a new cluster, before fronts start"
            ),
            None => format!(
                "the cluster has keys already, for example {}; restore into a new cluster, or give --prefix or --namespace",
                String::from_utf8_lossy(&key).escape_debug()
            ),
        };
        Err(Failure::new(Exit::Denied, why).into())
    }

    /// Returns when all primaries use the offset. A node that becomes a primary later gets the offset before the view that names it.
    async fn begin_versions_after(&self, offset: u64) -> Result<(), Error> {
        self.store.begin_numbers_after(offset).await?;
        let started = Instant::now();
        loop {
            let obstacle: Error = match self.store.one_instant_now().await {
                Ok((instant, _)) if instant.positions.values().all(|position| position.0 >= offset) => return Ok(()),
                Ok(_) => {
                    let why = "some storage nodes still give keys the old versions; check that they reach the viewleaders, and try again";
                    Failure::unavailable(why).into()
                }
                Err(error @ client::Error::NotDone { code: ErrorCode::Refused, .. }) => return Err(error.into()),
                Err(error) => error.into(),
            };
            if started.elapsed() > VERSIONS_WAIT_MAX {
                return Err(obstacle);
            }
            sleep(ASK_PAUSE).await;
        }
    }

    async fn write_tenants_and_keys(
        &self,
        keys: &Keys<'_>,
        journal: &Journal<'_>,
        claim: &Claim,
    ) -> Result<RestoredCluster, Error> {
        if let Some(setup) = &self.source.setup {
            setup.restore_tenants(&self.store, self.operator).await?;
        }
        claim.check()?;
        let restored = journal.during(self.write_keys(keys, journal, claim)).await?;
        if claim.has_lock() {
            claim.confirm().await?;
        } else {
            claim.refuse_rivals("").await?;
        }
        Ok(restored)
    }

    async fn write_settings_and_users(&self, mut restored: RestoredCluster) -> Result<RestoredCluster, Error> {
        if let Some(setup) = &self.source.setup {
            setup.restore_settings(&self.store, self.operator).await?;
            // Users come last, because they may lock this command out.
            let added = setup.restore_users(&self.store, self.operator).await?;
            restored.users = added.count;
            restored.about_tokens = added.about_tokens;
        }
        Ok(restored)
    }

    async fn write_keys(
        &self,
        keys: &Keys<'_>,
        journal: &Journal<'_>,
        claim: &Claim,
    ) -> Result<RestoredCluster, Error> {
        let meter = self.operator.begin(Stage::Writing);
        let mut partitions = futures::stream::iter(0..self.source.partitions())
            .map(|index| self.write_partition(keys, index, journal, claim, &meter))
            .buffer_unordered(PARTITIONS_AT_ONCE);
        let mut restored = RestoredCluster::default();
        let mut heads = Vec::new();
        while let Some(partition) = partitions.try_next().await? {
            restored.keys += partition.keys;
            restored.of_leases += partition.of_leases;
            heads.extend(partition.heads);
        }
        // Heads come last, because a front that finds a head expects all other keys of its namespace.
        let namespaces = Namespaces::new(self.store.clone());
        heads.sort();
        for (name, head) in heads {
            restored.namespaces.extend(Summary::of_stored(&name, head.clone()));
            claim.check()?;
            match namespaces.restore(&name, head.clone()).await {
                // An earlier run has restored this namespace.
                Err(etcd_front::Error::Exists(_)) if namespaces.stems_from(&name, head).await? => {}
                Err(etcd_front::Error::Exists(_)) => {
                    let why = format!("the namespace {name} was created meanwhile; stop its fronts, and remove it");
                    return Err(Failure::new(Exit::Denied, why).into());
                }
                outcome => outcome?,
            }
        }
        Ok(restored)
    }

    async fn write_partition(
        &self,
        keys: &Keys<'_>,
        index: usize,
        journal: &Journal<'_>,
        claim: &Claim,
        meter: &Meter,
    ) -> Result<RestoredPartition, Error> {
        // If an earlier run has written the partition, its keys may have been deleted on purpose since then.
        let is_done = journal.is_done(index);
        let existing = if journal.is_continued { Existing::Keep } else { Existing::Refuse };
        let mut writer = KeyWriter::with_claim(self.store.clone(), claim.clone(), existing);
        let mut restored = RestoredPartition::default();
        // Whether each namespace has a head in the cluster.
        let mut has_head: BTreeMap<Name, bool> = BTreeMap::new();
        let (mut lines, mut number) = (keys.lines(index), 0);
        while let Some(line) = lines.try_next().await? {
            meter(1);
            if line.lease().is_some() {
                restored.of_leases += 1;
                continue;
            }
            let is_wanted = match Name::of_key(&line.key) {
                Some((_, Part::Hint)) => continue,
                Some((name, Part::Head)) => {
                    if let Some(head) = &line.value {
                        restored.heads.push((name, head.clone()));
                    }
                    false
                }
                // A namespace's keys belong together. Without a head, it gets all keys that it lacks. With a head, it gets none.
                Some((name, Part::Body)) => {
                    if !has_head.contains_key(&name) {
                        let exists = Namespaces::new(self.store.clone()).exists(&name).await?;
                        has_head.insert(name.clone(), exists);
                    }
                    !has_head[&name]
                }
                None if line.key == USED_NAMES => {
                    Namespaces::new(self.store.clone()).restore_used_names(&line.value.unwrap_or_default()).await?;
                    continue;
                }
                None => {
                    restored.keys += u64::from(!is_record(&line.key));
                    !is_done
                }
            };
            number += 1;
            if is_wanted {
                writer.write(number, line).await?;
            }
        }
        writer.finish().await?;
        journal.set_done(index);
        Ok(restored)
    }
}

/// The last token that the new cluster does not issue.
fn retired_tokens(issued: u64, now_ms: u64) -> FencingToken {
    FencingToken((issued + NUMBERS_BETWEEN_BACKUPS).max(numbers_unused_at(now_ms)))
}

/// Two restores of one backup get different numbers, even if this clock is behind that of the old cluster.
fn version_offset(highest: u64, now_ms: u64) -> u64 {
    let unused = numbers_unused_at(now_ms);
    if unused > highest.max(NUMBERS_BETWEEN_BACKUPS) {
        unused
    } else {
        highest + NUMBERS_BETWEEN_BACKUPS + unused % NUMBERS_BETWEEN_BACKUPS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a token that the lost cluster has issued too, also if the same backup is restored twice.
    #[test]
    fn tokens_never_go_back() {
        let at = |seconds: u64| seconds * 1000;
        let first = retired_tokens(7, at(1_800_000_000));
        assert!(first.0 > 7 + 1_000_000_000);
        assert!(retired_tokens(7, at(1_800_000_060)).0 > first.0 + 60_000_000);
        assert!(retired_tokens(first.0, at(0)) > first, "the clock is wrong");
        assert!(first.0 < 1 << 52, "programs that keep numbers as 64-bit floats must understand it");
    }
}
