//! Creates, lists, changes, removes and brings back namespaces. No front has to run for that.

use super::error::Error;
use super::head::{Credential, Head, Settings};
use super::log::{Log, Precedence, Swap};
use super::name::{Name, Part};
use super::revisions::is_past;
use super::used_names::UsedNames;
use crate::machine::{Change, Kind};
use bytes::Bytes;
use client::{Found, ScanOptions};
use futures::TryStreamExt;
use std::collections::BTreeMap;
use store::Store;
use types::namespaces::{ROOT, USED_NAMES};
use types::{Condition, PartitionId, ProtocolLevel, Seq};

/// The namespaces of a cluster.
#[derive(Clone, Debug)]
pub struct Namespaces {
    store: Store,
}

/// A namespace, as operators see it.
#[derive(Clone, Debug)]
pub struct Summary {
    pub name: Name,
    pub revision: i64,
    /// What counts toward the quota.
    pub used_bytes: u64,
    pub settings: Settings,
    pub credentials: Vec<Credential>,
}

/// What is known of a name that has no namespace.
struct Vacancy {
    /// The head that a removed namespace has left.
    removed: Option<Found>,
    /// No earlier namespace of the name had a later revision. `None` for a new name.
    last_revision: Option<i64>,
    /// Without a head, this condition notices a namespace that is created and removed meanwhile.
    still_holds: Option<(Bytes, Condition)>,
}

impl Summary {
    /// The namespace that a backup's head describes. `None` if it was removed, or if the head is damaged.
    pub fn of_stored(name: &Name, head: Bytes) -> Option<Summary> {
        decode(name, head).ok().filter(|head| !head.is_removed).map(|head| Summary::of(name, &head))
    }

    pub(super) fn of(name: &Name, head: &Head) -> Summary {
        let Head { revision, used_bytes, settings, credentials, .. } = head.clone();
        Summary { name: name.clone(), revision, used_bytes, settings, credentials: credentials.unwrap_or_default() }
    }
}

impl Namespaces {
    pub fn new(store: impl Into<Store>) -> Namespaces {
        Namespaces { store: store.into() }
    }

    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    /// # Errors
    /// [`Error::Missing`], [`Error::Damaged`], [`Error::NewerFormat`], [`Error::Store`].
    pub async fn summary(&self, name: &Name) -> Result<Summary, Error> {
        Ok(Summary::of(name, &self.log(name).head().await?))
    }

    pub(crate) fn log(&self, name: &Name) -> Log {
        Log::new(self.store.clone(), name.clone())
    }

    /// # Errors
    /// [`Error::Exists`], [`Error::Store`].
    pub async fn create(&self, name: &Name, settings: Settings) -> Result<Summary, Error> {
        self.create_for(name, settings, None).await
    }

    /// `owner` is the [`Head::owner`] of an earlier namespace that the new one continues.
    pub(super) async fn create_for(
        &self,
        name: &Name,
        settings: Settings,
        owner: Option<u64>,
    ) -> Result<Summary, Error> {
        let log = self.log(name);
        loop {
            let Vacancy { removed, last_revision, still_holds } = self.vacancy(name).await?;
            let mut head = Head::new(log.new_id(), log.cluster(), settings);
            head.continues = owner;
            let mut changes = Vec::new();
            if let Some(last_revision) = last_revision {
                log.erase(removed.as_ref()).await?;
                // P36 (etcd namespaces): clients may remember the revisions of the removed namespace.
                head.revision = log.unused_revision_after(last_revision);
                Change::new(head.revision, Kind::Begin(head.revision)).append_to(&mut changes);
            }
            head.stored = removed;
            if let Swap::Done { head, .. } = log.swap_if(still_holds, head, changes.into()).await? {
                return Ok(Summary::of(name, &head));
            }
        }
    }

    /// Fails unless the name is free. Returns the head that an earlier namespace has left.
    async fn removed_head(&self, name: &Name) -> Result<Option<Head>, Error> {
        match self.log(name).any_head().await {
            Ok(head) if head.as_ref().is_none_or(|head| head.is_removed) => Ok(head),
            Err(Error::Store(error)) => Err(Error::Store(error)),
            _ => Err(Error::Exists(name.clone())),
        }
    }

    /// Fails unless the name is free.
    async fn vacancy(&self, name: &Name) -> Result<Vacancy, Error> {
        if let Some(head) = self.removed_head(name).await? {
            return Ok(Vacancy { removed: head.stored, last_revision: Some(head.revision), still_holds: None });
        }
        let (last_revision, unchanged) = UsedNames::look_up(&self.store, name).await?;
        Ok(Vacancy { removed: None, last_revision, still_holds: unchanged.map(|it| (USED_NAMES.into(), it)) })
    }

    /// A damaged namespace exists, too.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn exists(&self, name: &Name) -> Result<bool, Error> {
        match self.removed_head(name).await {
            Err(Error::Exists(_)) => Ok(true),
            removed => removed.map(|_| false),
        }
    }

    /// Creates the namespace unless it exists. Returns whether it is new.
    pub(crate) async fn ensure(&self, name: &Name) -> Result<bool, Error> {
        match self.create(name, Settings::default()).await {
            Err(Error::Exists(_)) => Ok(false),
            created => created.map(|_| true),
        }
    }

    /// # Errors
    /// [`Error::Missing`], [`Error::Store`].
    pub async fn configure(&self, name: &Name, change: impl Fn(Settings) -> Settings) -> Result<Summary, Error> {
        self.change(name, |head| head.settings = change(head.settings)).await
    }

    async fn change(&self, name: &Name, change: impl Fn(&mut Head)) -> Result<Summary, Error> {
        self.try_change(name, |head| {
            change(head);
            Ok(())
        })
        .await
    }

    pub(super) async fn try_change(
        &self,
        name: &Name,
        change: impl Fn(&mut Head) -> Result<(), Error>,
    ) -> Result<Summary, Error> {
        let log = self.log(name);
        let race = || async {
            let mut head = log.head().await?;
            change(&mut head)?;
            let Swap::Done { head, .. } = log.swap(head, Bytes::new(), Precedence::First).await? else {
                return Ok(None);
            };
            Ok(Some(Summary::of(name, &head)))
        };
        log.until_won(race).await
    }

    /// Deletes a namespace with all its keys, even a damaged one. If that is interrupted, a second call finishes it.
    ///
    /// # Errors
    /// [`Error::Missing`], [`Error::Store`].
    pub async fn remove(&self, name: &Name) -> Result<(), Error> {
        let log = self.log(name);
        let mark = || async {
            let stored = log.stored_head().await?.ok_or_else(|| Error::Missing(name.clone()))?;
            let mut head = match Head::decode(name, stored.clone()) {
                Err(Error::Damaged(..)) => Head::new(log.new_id(), log.cluster(), Settings::default()),
                head => head?,
            };
            if head.is_removed {
                return Ok(Some((head, false)));
            }
            head.is_removed = true;
            head.stored = Some(stored);
            let Swap::Done { head, .. } = log.swap(head, Bytes::new(), Precedence::First).await? else {
                return Ok(None);
            };
            Ok(Some((*head, true)))
        };
        let (head, has_marked) = log.until_won(mark).await?;
        let erased_keys = log.erase(head.stored.as_ref()).await?;
        let has_deleted = self.forget(name, &head).await? || erased_keys > 0;
        if has_marked || has_deleted { Ok(()) } else { Err(Error::Missing(name.clone())) }
    }

    /// P36 (etcd namespaces): replaces the head of a removed namespace by its bits among the [`UsedNames`]. Returns whether it did.
    pub(crate) async fn forget(&self, name: &Name, removed: &Head) -> Result<bool, Error> {
        let log = self.log(name);
        // Release 0.7 knows only heads. A revision that is ahead of the clock would push all used names ahead.
        let may_go = self.store.level() >= ProtocolLevel::V0_8 && is_past(removed.revision, self.store.wall_clock_ms());
        // Other keys belong to a restore that is running, or to a removal that has to be repeated.
        if !may_go || log.has_body().await? {
            return Ok(false);
        }
        UsedNames::one(name, removed.revision).store(&self.store).await?;
        log.delete_head(removed.stored.as_ref()).await
    }

    /// Adds the used names of a backup, which has them in the key [`USED_NAMES`].
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn restore_used_names(&self, stored: &[u8]) -> Result<(), Error> {
        UsedNames::decode(stored).store(&self.store).await
    }

    /// Brings back a namespace from a backup. Its other keys must have been written before. The first front that serves it skips
    /// the revisions that clients may have seen since the backup.
    ///
    /// # Errors
    /// [`Error::Exists`], [`Error::Store`].
    pub async fn restore(&self, name: &Name, head: Bytes) -> Result<(), Error> {
        loop {
            let Vacancy { removed, last_revision, still_holds } = self.vacancy(name).await?;
            let head = match decode(name, head.clone()) {
                Ok(mut head) => {
                    head.revision = head.revision.max(last_revision.unwrap_or(0));
                    // P36 (etcd namespaces): this tells fronts of the restore, even within one cluster.
                    head.cluster.clear();
                    head.encode()
                }
                Err(_) => head.clone(),
            };
            if self.log(name).put_head(removed.as_ref(), still_holds, head).await? {
                return Ok(());
            }
        }
    }

    /// Whether the namespace with this name is the one that a backup's head belongs to.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn stems_from(&self, name: &Name, head: Bytes) -> Result<bool, Error> {
        let Some(stored) = self.log(name).stored_head().await? else { return Ok(false) };
        let id = |head| decode(name, head).map(|head| head.id).ok();
        Ok(id(stored.value) == id(head))
    }

    /// As [`Namespaces::restore`], from an export, which may not show one instant. Returns `false` for a removed namespace.
    ///
    /// # Errors
    /// [`Error::Incomplete`], and then its keys are deleted; [`Error::Damaged`], [`Error::NewerFormat`], and those of a restore.
    pub async fn import(&self, name: &Name, head: Bytes) -> Result<bool, Error> {
        let log = self.log(name);
        let decoded = decode(name, head.clone())?;
        if !decoded.is_removed && log.load(&decoded, |_| 0).await?.is_err() {
            let removed = self.removed_head(name).await?;
            let stored = removed.and_then(|removed| removed.stored);
            log.erase(stored.as_ref()).await?;
            return Err(Error::Incomplete(name.clone()));
        }
        self.restore(name, head).await?;
        Ok(!decoded.is_removed)
    }

    /// Makes fronts skip revisions as after a restore, in the namespaces of partitions that may have lost their last writes.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn skip_revisions(&self, partitions: &[PartitionId]) -> Result<(), Error> {
        let has_lost = |key: &str| partitions.contains(&self.store.partitions().partition_of(key.as_bytes()));
        if has_lost(USED_NAMES) && self.store.level() >= ProtocolLevel::V0_8 {
            UsedNames::all().store(&self.store).await?;
        }
        for Summary { name, .. } in self.list().await?.into_iter().flatten() {
            if has_lost(&name.prefix()) {
                self.change(&name, |head| head.cluster.clear()).await?;
            }
        }
        Ok(())
    }

    /// A key of a namespace that a restore could collide with.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn any_key(&self) -> Result<Option<Bytes>, Error> {
        let mut keys = self.store.scan(ScanOptions { prefix: ROOT.into(), keys_only: true, ..Default::default() });
        while let Some(item) = keys.try_next().await? {
            match Name::of_key(&item.key) {
                Some((_, Part::Hint)) => {}
                None if item.key == USED_NAMES => {}
                Some((name, Part::Head)) if !self.exists(&name).await? => {}
                _ => return Ok(Some(item.key)),
            }
        }
        Ok(None)
    }

    /// All namespaces by name, each with [`Error::Damaged`] or [`Error::NewerFormat`] if its head can't be read.
    ///
    /// # Errors
    /// [`Error::Store`].
    pub async fn list(&self) -> Result<Vec<Result<Summary, Error>>, Error> {
        let mut all = BTreeMap::new();
        for (key, stored) in self.store.namespace_heads().await? {
            let Some((name, _)) = Name::of_key(&key) else { continue };
            match Head::decode(&name, stored) {
                Ok(head) if head.is_removed => {}
                head => {
                    let summary = head.map(|head| Summary::of(&name, &head));
                    all.insert(name, summary);
                }
            }
        }
        Ok(all.into_values().collect())
    }
}

fn decode(name: &Name, head: Bytes) -> Result<Head, Error> {
    Head::decode(name, Found { value: head, version: Seq(0) })
}
