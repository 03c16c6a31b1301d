//! Creates, lists, changes and removes namespaces. No front has to run for that.

use super::error::{Error, random};
use super::head::{Head, Settings};
use super::log::{Log, Swap};
use super::name::{Name, ROOT};
use bytes::Bytes;
use client::{Client, ScanOptions};

/// The namespaces of a cluster.
#[derive(Clone, Debug)]
pub struct Namespaces {
    client: Client,
}

/// A namespace, as operators see it.
#[derive(Clone, Debug)]
pub struct Summary {
    pub name: Name,
    pub revision: i64,
    /// What counts toward the quota.
    pub used_bytes: u64,
    pub settings: Settings,
}

impl Summary {
    fn of(name: &Name, head: &Head) -> Summary {
        Summary { name: name.clone(), revision: head.revision, used_bytes: head.used_bytes, settings: head.settings }
    }
}

impl Namespaces {
    pub fn new(client: Client) -> Namespaces {
        Namespaces { client }
    }

    pub(crate) fn log(&self, name: &Name) -> Log {
        Log::new(self.client.clone(), name.clone())
    }

    /// # Errors
    /// [`Error::Exists`], [`Error::Store`].
    pub async fn create(&self, name: &Name, settings: Settings) -> Result<Summary, Error> {
        let log = self.log(name);
        match log.any_head().await? {
            Some(head) if head.is_removed => log.erase(&head).await?,
            Some(_) => return Err(Error::Exists(name.clone())),
            None => {}
        }
        match log.swap(Head::new(random(), log.cluster(), settings), Vec::new()).await? {
            Swap::Done { head, .. } => Ok(Summary::of(name, &head)),
            Swap::Lost => Err(Error::Exists(name.clone())),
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
        let log = self.log(name);
        loop {
            let mut head = log.head().await?;
            head.settings = change(head.settings);
            if let Swap::Done { head, .. } = log.swap(head, Vec::new()).await? {
                return Ok(Summary::of(name, &head));
            }
        }
    }

    /// Deletes a namespace with all its keys. If that is interrupted, a second call finishes it.
    ///
    /// # Errors
    /// [`Error::Missing`], [`Error::Store`].
    pub async fn remove(&self, name: &Name) -> Result<(), Error> {
        let log = self.log(name);
        loop {
            let mut head = log.any_head().await?.ok_or_else(|| Error::Missing(name.clone()))?;
            head.is_removed = true;
            if let Swap::Done { head, .. } = log.swap(head, Vec::new()).await? {
                return log.erase(&head).await;
            }
        }
    }

    /// # Errors
    /// [`Error::Store`]; [`Error::Damaged`] or [`Error::NewerFormat`] if a head can't be read.
    pub async fn list(&self) -> Result<Vec<Summary>, Error> {
        let (mut all, mut after) = (Vec::new(), Bytes::new());
        loop {
            // A namespace has thousands of keys, so each scan fetches one and skips the rest.
            let first =
                ScanOptions { prefix: ROOT.into(), after, limit: Some(1), keys_only: true, ..Default::default() };
            let Some(item) = self.client.scan(first).next().await? else { break };
            after = item.key;
            if let Some(name) = Name::of_key(&after) {
                after = after.max(format!("{}~", name.prefix()).into());
                let head = self.log(&name).any_head().await?.filter(|head| !head.is_removed);
                all.extend(head.map(|head| Summary::of(&name, &head)));
            }
        }
        all.sort_by(|a, b| a.name.cmp(&b.name));
        all.dedup_by(|a, b| a.name == b.name);
        Ok(all)
    }
}
