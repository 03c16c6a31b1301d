//! All that a namespace contains, on its way from a backup or from etcd into the store.
//!
//! The contents are stored as a checkpoint far beyond the end of the log. The namespace changes in one step, when its
//! head names that checkpoint.

use super::error::Error;
use super::head::{Head, Position, Settings};
use super::log::{Precedence, Swap};
use super::name::{HEAD, Name};
use super::namespaces::{Namespaces, Summary};
use crate::blocking;
use crate::machine::{HashCheck, Replay, State, read_snapshot};
use bytes::Bytes;
use client::Found;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use types::Seq;

/// Keys with their history, leases, users and roles.
#[derive(Clone, Debug, Default)]
pub struct Contents {
    state: State,
    /// For contents from a backup: the name and the [`Head::owner`] of the namespace that was backed up.
    source: Option<(Name, u64)>,
}

/// P48 (owners): who may get the contents of a backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Recipient {
    /// The tenant that the contents come from, or a namespace that has no tenant yet.
    Owner,
    /// Only if the operator has asked for it.
    AnyTenant,
}

impl From<State> for Contents {
    fn from(state: State) -> Contents {
        Contents { state, source: None }
    }
}

impl Contents {
    /// Reads a file that `etcdctl snapshot save` has written.
    ///
    /// # Errors
    /// [`Error::Source`].
    pub fn of_snapshot(path: &Path, quota_bytes: u64, skips_hash: bool) -> Result<Contents, Error> {
        let hash = if skips_hash { HashCheck::Skipped } else { HashCheck::Required };
        let failed = |why: String| Error::Source { url: path.display().to_string(), why };
        let file = File::open(path).map_err(|error| failed(error.to_string()))?;
        let metadata = file.metadata().map_err(|error| failed(error.to_string()))?;
        let state = read_snapshot(&file, metadata.len(), quota_bytes, hash).map_err(failed)?;
        Ok(Contents::from(state))
    }

    /// The keys that exist, with their values, in order.
    pub fn keys(&self) -> impl Iterator<Item = (&Bytes, &Bytes)> {
        self.state.present().map(|version| (&version.key, &version.value))
    }

    pub fn leases(&self) -> usize {
        self.state.deadlines_ms().count()
    }

    /// Whether its own users are in force, as after `etcdctl auth enable`.
    pub fn demands_login(&self) -> bool {
        self.state.accounts.is_enabled
    }

    /// Whether both have the same users and roles.
    pub fn has_accounts_of(&self, other: &Contents) -> bool {
        let own = &self.state.accounts;
        let other = &other.state.accounts;
        own.is_enabled == other.is_enabled && own.users == other.users && own.roles == other.roles
    }

    /// The owner of the contents if they are restored under `name`. A copy under another name has no owner yet.
    fn owner_as(&self, name: &Name) -> Option<u64> {
        self.source.as_ref().filter(|(source, _)| source == name).map(|(_, owner)| *owner)
    }

    fn check_recipient(&self, name: &Name, head: &Head, recipient: Recipient) -> Result<(), Error> {
        let is_foreign = self.source.is_some() && self.owner_as(name) != Some(head.owner()) && !is_vacant(head);
        if is_foreign && recipient == Recipient::Owner { Err(Error::OtherTenant(name.clone())) } else { Ok(()) }
    }
}

fn is_vacant(head: &Head) -> bool {
    head.used_bytes == 0 && head.credentials.is_none()
}

/// Applies the pieces between two positions. `None` if a piece is missing or damaged.
fn replay_pieces(
    state: State,
    pieces: impl Iterator<Item = Option<Bytes>>,
    mut position: Position,
    end: Position,
) -> Option<State> {
    let mut replay = Replay::pruning(state);
    for piece in pieces {
        let piece = piece?;
        position = position.after(&piece);
        replay.feed(&piece, 0).ok()?;
    }
    if position == end { replay.finish() } else { None }
}

impl Namespaces {
    /// Tells beforehand whether [`Namespaces::fill`] or [`Namespaces::rewind`] would refuse the recipient.
    ///
    /// # Errors
    /// [`Error::OtherTenant`], and those of its head.
    pub async fn check_recipient(&self, name: &Name, contents: &Contents, recipient: Recipient) -> Result<(), Error> {
        match self.log(name).head().await {
            Err(Error::Missing(_)) => Ok(()),
            head => contents.check_recipient(name, &head?, recipient),
        }
    }

    /// A namespace and its settings, from the keys that a backup has of it. `None` if it didn't exist then.
    ///
    /// # Errors
    /// [`Error::Damaged`], [`Error::NewerFormat`].
    pub fn decode(&self, name: &Name, mut keys: BTreeMap<Bytes, Bytes>) -> Result<Option<(Contents, Settings)>, Error> {
        let Some(value) = keys.remove((name.prefix() + HEAD).as_bytes()) else { return Ok(None) };
        let head = Head::decode(name, Found { value, version: Seq(0) })?;
        if head.is_removed {
            return Ok(None);
        }
        let log = self.log(name);
        let damaged = || Error::Damaged(name.clone(), "the backup lacks a part of it");
        let chunks = log.checkpoint_keys(&head).map(|key| keys.remove(key.as_bytes()));
        let state =
            replay_pieces(State::default(), chunks, Position::default(), head.checkpoint.end).ok_or_else(damaged)?;
        let slots = log.slot_keys(&head).map(|key| keys.remove(key.as_bytes()));
        let state = replay_pieces(state, slots, head.checkpoint.at, head.end).ok_or_else(damaged)?;
        Ok(Some((Contents { state, source: Some((name.clone(), head.owner())) }, head.settings)))
    }

    /// What a namespace contains now. `None` if its log can't be read.
    ///
    /// # Errors
    /// [`Error::Missing`], and those of its head.
    pub async fn contents(&self, name: &Name) -> Result<Option<Contents>, Error> {
        let log = self.log(name);
        // A new checkpoint may replace the one that is being read.
        for _ in 0..3 {
            let head = log.head().await?;
            if let Ok(state) = log.load(&head, |_| 0).await? {
                return Ok(Some(state.into()));
            }
        }
        Ok(None)
    }

    /// The settings of a namespace that [`Namespaces::fill`] accepts.
    ///
    /// # Errors
    /// [`Error::Exists`] unless it is missing or empty; those of its head.
    pub async fn settings_if_empty(&self, name: &Name) -> Result<Settings, Error> {
        match self.log(name).head().await {
            Ok(head) if head.used_bytes > 0 => Err(Error::Exists(name.clone())),
            Err(Error::Missing(_)) => Ok(Settings::default()),
            head => Ok(head?.settings),
        }
    }

    /// Gives a new or empty namespace these contents. They keep their revisions, unless the name has had some already.
    ///
    /// # Errors
    /// [`Error::Exists`], [`Error::OtherTenant`], [`Error::Store`]. The namespace is then still empty.
    pub async fn fill(
        &self,
        name: &Name,
        mut contents: Contents,
        settings: Settings,
        recipient: Recipient,
    ) -> Result<Summary, Error> {
        // The settings are stored first. If this run is interrupted, the next one may rewind the namespace, and a rewind
        // keeps the stored settings.
        match self.create_for(name, settings, contents.owner_as(name)).await {
            Ok(_) | Err(Error::Exists(_)) => {}
            Err(error) => return Err(error),
        }
        let head = self.log(name).head().await?;
        if head.revision > 1 {
            // P36 (etcd namespaces): no revision is used twice.
            let after = self.log(name).unused_revision_after(head.revision.max(contents.state.revision));
            contents.state = blocking::run(move || contents.state.rewritten_after(after)).await;
        }
        let is_unchanged = |now: &Head| now.used_bytes == 0 && now.end == head.end;
        let installed = self.install(name, &head, &contents, recipient, Some(settings), is_unchanged).await?;
        installed.ok_or_else(|| Error::Exists(name.clone()))
    }

    /// Replaces the contents of a namespace, while fronts serve it. It keeps its ID, its settings and its credentials. All keys get
    /// revisions that are later than any before, so clients list again and treat each key as changed.
    ///
    /// # Errors
    /// [`Error::Missing`], [`Error::OtherTenant`], and those of its head.
    pub async fn rewind(&self, name: &Name, contents: &Contents, recipient: Recipient) -> Result<Summary, Error> {
        loop {
            let head = self.log(name).head().await?;
            let state = contents.state.clone();
            let after = self.log(name).unused_revision_after(head.revision.max(state.revision));
            let state = blocking::run(move || state.rewritten_after(after)).await;
            let rewritten = Contents { state, source: contents.source.clone() };
            let is_still_earlier = |now: &Head| now.revision < after;
            if let Some(summary) = self.install(name, &head, &rewritten, recipient, None, is_still_earlier).await? {
                return Ok(summary);
            }
        }
    }

    /// Saves the contents as a checkpoint, and makes the head name it. Returns `None` if the namespace has been
    /// replaced meanwhile, or if its head is not `acceptable`.
    async fn install(
        &self,
        name: &Name,
        before: &Head,
        contents: &Contents,
        recipient: Recipient,
        settings: Option<Settings>,
        acceptable: impl Fn(&Head) -> bool,
    ) -> Result<Option<Summary>, Error> {
        let log = self.log(name);
        contents.check_recipient(name, before, recipient)?;
        if !acceptable(before) {
            return Ok(None);
        }
        let checkpoint = log.save(before.id, before.end.far_after(), contents.state.clone(), None).await?;
        let checkpoint = checkpoint.ok_or_else(|| Error::Interrupted(name.clone()))?;
        let race = || async {
            let mut head = log.head().await?;
            if head.id != before.id || head.end.slot >= checkpoint.at.slot || !acceptable(&head) {
                return Ok(Some(None));
            }
            contents.check_recipient(name, &head, recipient)?;
            if is_vacant(&head) {
                head.continues = contents.owner_as(name).or(head.continues);
            }
            head.name_checkpoint(checkpoint);
            head.end = checkpoint.at;
            head.cluster = log.cluster();
            head.settings = settings.unwrap_or(head.settings);
            head.describe(&contents.state, 0);
            match log.swap(head, Bytes::new(), Precedence::First).await? {
                Swap::Done { head, .. } => Ok(Some(Some(head))),
                Swap::Lost => Ok(None),
                Swap::CheckpointLost => Err(Error::Interrupted(name.clone())),
            }
        };
        let Some(head) = log.until_won(race).await? else { return Ok(None) };
        // If this fails, the next checkpoint deletes the garbage.
        let _best_effort = log.collect_garbage(&head).await;
        Ok(Some(Summary::of(name, &head)))
    }
}
