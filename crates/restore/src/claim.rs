//! P70 (one restore at a time): a restore claims its keys before it writes them.
//!
//! It takes [a lock of its own](wire::restore_locks), and then lists the locks of all restores. Of two that overlap, the one with the
//! lower fencing token was first, and the other is sure to see it. A lock ends with its lease, so a killed restore leaves nothing
//! behind. A paused restore loses its lock in the same way, and must then stop writing.

use crate::error::Error;
use crate::source::Restore;
use daemon::{Exit, Failure};
use std::sync::Arc;
use std::time::Duration;
use store::{RestoreLock, Store};
use tokio::time::{Instant, sleep, timeout};
use wire::restore_locks::{overlap, prefix_of};

/// Long enough for an election of the viewleaders, and short enough to wait for after a kill.
const LEASE_TTL: Duration = Duration::from_secs(10);
/// How long a restore waits for an earlier run of the same point. If that was killed, its lease has ended by then.
const REPEAT_WAIT_MAX: Duration = Duration::from_secs(15);
const ASK_PAUSE: Duration = Duration::from_millis(250);
const RELEASE_WAIT_MAX: Duration = Duration::from_secs(3);

/// The right of one restore to write the keys with a prefix. Clones share the lock.
#[derive(Clone)]
pub(crate) struct Claim {
    store: Store,
    /// `None` if the viewleaders have not granted one.
    lock: Option<Arc<dyn RestoreLock>>,
}

fn lost() -> Error {
    let why =
        "the restore has lost its lock, because it was paused or reached no viewleader; another restore may have begun";
    Failure::unavailable(why).into()
}

fn refusal(rival: &str) -> Error {
    let keys = match prefix_of(rival).unwrap_or_default() {
        "" => "all keys".to_owned(),
        prefix => format!("the prefix {prefix:?}"),
    };
    let advice = format!("wait until it has ended, or for {} seconds if it was killed", LEASE_TTL.as_secs());
    Failure::new(Exit::Denied, format!("another restore is writing {keys}, with the lock {rival}; {advice}")).into()
}

impl Claim {
    /// For a writer that is not a restore. Its checks always pass.
    pub(crate) fn none(store: Store) -> Claim {
        Claim { store, lock: None }
    }

    pub(crate) fn has_lock(&self) -> bool {
        self.lock.is_some()
    }

    /// Comes before each write. It asks no server.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.lock.as_ref().is_none_or(|lock| lock.is_held()) { Ok(()) } else { Err(lost()) }
    }

    /// As [`Claim::check`], but asks the viewleaders, too. All clocks may stand still while a virtual machine is paused.
    pub(crate) async fn confirm(&self) -> Result<(), Error> {
        self.check()?;
        if let Some(own) = &self.lock
            && let Ok(locks) = self.store.restore_locks().await
            && locks.iter().all(|lock| lock.name != own.name())
        {
            return Err(lost());
        }
        self.check()
    }

    /// For a restore without a lock: fails if the viewleaders answer now, and know of another restore of these keys.
    pub(crate) async fn refuse_rivals(&self, prefix: &str) -> Result<(), Error> {
        let own = wire::restore_locks::name(0, prefix);
        let locks = self.store.restore_locks().await.unwrap_or_default();
        locks.iter().find(|lock| overlap(&lock.name, &own)).map_or(Ok(()), |rival| Err(refusal(&rival.name)))
    }
}

impl Restore<'_> {
    /// Runs `work` while no other restore writes the keys with this prefix. `work` must [confirm](Claim::confirm) the claim at its end.
    ///
    /// # Errors
    /// If another restore was first, and those of `work`.
    pub(crate) async fn with_claim<T>(
        &self,
        prefix: &str,
        work: impl AsyncFnOnce(&Claim) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let lock = match self.store.lock_for_restore(prefix, self.source.id().into(), LEASE_TTL).await {
            Ok(lock) => lock,
            // Keys can be written without viewleaders.
            Err(error) => {
                self.operator
                    .note(&format!("warning: without a lock, another restore of these keys is not refused: {error}"));
                return work(&Claim::none(self.store.clone())).await;
            }
        };
        let outcome = match self.wait_for_turn(&*lock).await {
            Ok(()) => work(&Claim { store: self.store.clone(), lock: Some(lock.clone()) }).await,
            Err(error) => Err(error),
        };
        // If this fails, the lock ends with its lease.
        let _ = timeout(RELEASE_WAIT_MAX, lock.release()).await;
        outcome
    }

    /// Refuses at once if an earlier restore has another point. One with the same point may be the run that this one repeats.
    async fn wait_for_turn(&self, own: &dyn RestoreLock) -> Result<(), Error> {
        let (began, point) = (Instant::now(), self.source.id());
        let mut has_waited = false;
        loop {
            let mut earlier = self.store.restore_locks().await?;
            earlier.retain(|lock| lock.token < own.token() && overlap(&lock.name, own.name()));
            let Some(first) = earlier.first() else { return Ok(()) };
            if let Some(rival) = earlier.iter().find(|lock| lock.value != point) {
                return Err(refusal(&rival.name));
            }
            if began.elapsed() > REPEAT_WAIT_MAX {
                return Err(refusal(&first.name));
            }
            if !has_waited {
                self.operator.note("waiting until an earlier restore of this point has ended");
                has_waited = true;
            }
            sleep(ASK_PAUSE).await;
        }
    }
}
