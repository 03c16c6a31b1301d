//! A local copy of a prefix, which a task keeps up to date with a watch.

use crate::error::Error;
use crate::keys::client::Client;
use crate::keys::outcome::Found;
use crate::keys::watch::{Watch, WatchEvent, WatchFrom, WatchStatus, WatchTarget, WatchUpdate};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use types::ErrorCode;

/// How often the task looks at its watch while nothing changes. If it hasn't done so for three times as long, the cache is not current.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// The wait after a load that has failed.
const RETRY_AFTER: Duration = Duration::from_millis(200);

type Keys = BTreeMap<Bytes, Found>;

/// A local copy of the keys with a prefix. Its reads never wait, and go on during an outage. It ends when its last clone is dropped.
///
/// If the prefix has a hash tag, the copy always shows one instant, and so never half of a transaction. Otherwise each key is up to date
/// by itself.
#[derive(Clone, Debug)]
pub struct Cache {
    copy: watch::Receiver<LocalCopy>,
    _task: Arc<JoinSet<()>>,
}

#[derive(Debug)]
struct LocalCopy {
    keys: Keys,
    /// `None` while it may lack changes.
    current_at: Option<Instant>,
    /// Why it has ended.
    failure: Option<Error>,
}

impl Client {
    /// Loads the keys with a prefix at one instant, and follows their changes. If changes are lost, it loads the keys again.
    ///
    /// ```no_run
    /// # async fn serve(client: client::Client) -> Result<(), client::Error> {
    /// let mut services = client.cache("services/").await?;
    /// loop {
    ///     println!("{} services", services.read(|keys| keys.len()));
    ///     services.changed().await?;
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Client::snapshot`].
    pub async fn cache(&self, prefix: impl Into<Bytes>) -> Result<Cache, Error> {
        self.check_has_snapshots("a cache")?;
        let mut client = self.without_deadline();
        client.is_loose = false;
        let prefix = prefix.into();
        let (mut watch, keys) = load(&client, &prefix).await?;
        let current_at = (watch.status() == WatchStatus::Current).then(Instant::now);
        let (sender, copy) = watch::channel(LocalCopy { keys, current_at, failure: None });
        let mut task = JoinSet::new();
        task.spawn(async move {
            let Err(failure) = keep_up(&client, &prefix, watch, &sender).await;
            sender.send_modify(|copy| (copy.current_at, copy.failure) = (None, Some(failure)));
        });
        Ok(Cache { copy, _task: Arc::new(task) })
    }
}

impl Cache {
    /// The value of a whole key, including the prefix.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<Found> {
        self.read(|keys| keys.get(key.as_ref()).cloned())
    }

    /// Calls the function with all keys. Changes wait until it returns, so use it to read keys that belong together.
    pub fn read<T>(&self, function: impl FnOnce(&BTreeMap<Bytes, Found>) -> T) -> T {
        function(&self.copy.borrow().keys)
    }

    /// Whether it shows the present. If it doesn't, that is noticed within about five seconds.
    pub fn is_current(&self) -> bool {
        self.copy.borrow().current_at.is_some_and(|at| at.elapsed() < 3 * LOOK_EVERY)
    }

    /// Waits until the keys have changed since this clone was made, or since its last call. Safe to cancel.
    ///
    /// # Errors
    /// [`ErrorCode::Refused`] if the user may no longer read the keys. The copy then stays as it is.
    pub async fn changed(&mut self) -> Result<(), Error> {
        // The task ends only after it has noted its failure.
        let _has_ended = self.copy.changed().await;
        self.copy.borrow().failure.clone().map_or(Ok(()), Err)
    }
}

/// Copies, because a key or a value keeps the whole message that it arrived in.
fn apply(keys: &mut Keys, event: WatchEvent) {
    match event {
        WatchEvent::Present { key, value, version, .. }
        | WatchEvent::Changed { key, value: Some(value), version, .. } => {
            keys.insert(Bytes::copy_from_slice(&key), Found { value: Bytes::copy_from_slice(&value), version });
        }
        WatchEvent::Changed { key, value: None, .. } => drop(keys.remove(&key)),
        // A watch that loads restarts all partitions together.
        WatchEvent::Restarted { .. } => keys.clear(),
        WatchEvent::Watching => {}
    }
}

async fn load(client: &Client, prefix: &Bytes) -> Result<(Watch, Keys), Error> {
    let (mut watch, mut keys) = (client.watch(WatchTarget::Prefix(prefix.clone()), WatchFrom::Current)?, Keys::new());
    loop {
        match watch.next().await? {
            WatchEvent::Watching => return Ok((watch, keys)),
            event => apply(&mut keys, event),
        }
    }
}

/// Returns only if trying again would not help.
async fn keep_up(
    client: &Client,
    prefix: &Bytes,
    mut watch: Watch,
    copy: &watch::Sender<LocalCopy>,
) -> Result<Infallible, Error> {
    let unless_refused =
        |error| if matches!(error, Error::NotDone { code: ErrorCode::Refused, .. }) { Err(error) } else { Ok(()) };
    loop {
        follow(watch, copy).await.or_else(unless_refused)?;
        note_status(copy, WatchStatus::Loading);
        let keys;
        (watch, keys) = loop {
            match load(client, prefix).await {
                Ok(loaded) => break loaded,
                Err(error) => unless_refused(error)?,
            }
            sleep(RETRY_AFTER).await;
        };
        copy.send_modify(|copy| copy.keys = keys);
    }
}

/// Returns when changes were lost.
async fn follow(mut watch: Watch, copy: &watch::Sender<LocalCopy>) -> Result<(), Error> {
    loop {
        note_status(copy, watch.status());
        match timeout(LOOK_EVERY, watch.next_update()).await.ok().transpose()? {
            Some(WatchUpdate::Event(WatchEvent::Restarted { .. })) => return Ok(()),
            Some(WatchUpdate::Event(first)) => {
                let transaction = watch.with_rest_of_transaction(first);
                copy.send_modify(|copy| transaction.into_iter().for_each(|event| apply(&mut copy.keys, event)));
            }
            Some(WatchUpdate::Status(_)) | None => {}
        }
    }
}

/// Wakes no reader, because the keys are the same.
fn note_status(copy: &watch::Sender<LocalCopy>, status: WatchStatus) {
    copy.send_if_modified(|copy| {
        copy.current_at = (status == WatchStatus::Current).then(Instant::now);
        false
    });
}
