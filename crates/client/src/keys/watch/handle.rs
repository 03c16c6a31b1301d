//! The caller's side of a watch: it takes the events that the [task](super::task) reports, and tells whether they show the present.

use super::absence::{self, Absence, Absences};
use super::cursor::Cursor;
use super::events::{EventBatch, WatchEvent, WatchStatus, WatchUpdate};
use super::lag::sleep_until_some;
use super::pending::Pending;
use super::queue;
use super::task::WatchTask;
use crate::error::Error;
use crate::keys::client::Client;
use std::future::pending;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use types::{ErrorCode, PartitionId, Seq};

/// A running watch. It ends when it is dropped.
#[derive(Debug)]
pub struct Watch {
    batches: queue::Receiver,
    pending: Pending,
    has_whole_transactions: Result<(), Error>,
    /// Reported after the pending events.
    failure: Option<Error>,
    absences: watch::Receiver<Absences>,
    /// The last status that [`Watch::next_update`] has returned.
    reported: WatchStatus,
    absence_max: Option<Duration>,
    /// `None` once it runs.
    confirmation: Option<Confirmation>,
    runtime: tokio::runtime::Handle,
    tasks: JoinSet<()>,
}

/// What [`absence::confirm`] needs. It runs only once the caller has asked for the status.
#[derive(Debug)]
pub(super) struct Confirmation {
    pub(super) client: Client,
    pub(super) partitions: Vec<PartitionId>,
    pub(super) absences: watch::Sender<Absences>,
}

impl Watch {
    pub(super) fn start(
        task: WatchTask,
        batches: queue::Receiver,
        pending: Pending,
        confirmation: Confirmation,
        has_whole_transactions: Result<(), Error>,
    ) -> Watch {
        let mut tasks = JoinSet::new();
        tasks.spawn(task.run());
        Watch {
            batches,
            pending,
            has_whole_transactions,
            failure: None,
            absences: confirmation.absences.subscribe(),
            reported: WatchStatus::Loading,
            absence_max: None,
            confirmation: Some(confirmation),
            runtime: tokio::runtime::Handle::current(),
            tasks,
        }
    }

    /// Waits for the next event. While a partition is unavailable, it goes on waiting. Safe to cancel.
    ///
    /// # Errors
    /// [`Error::Compacted`]; while it loads, the errors of [`Client::get`]; at its beginning, [`ErrorCode::Overloaded`] if a node has
    /// too many watches; see also [`Watch::fail_if_away_for`]. The watch has then ended.
    pub async fn next(&mut self) -> Result<WatchEvent, Error> {
        loop {
            if let Some(event) = self.take_event()? {
                return Ok(event);
            }
            self.wait(None).await;
        }
    }

    /// The events of the next transaction, in the order of its steps. Any other event comes alone. Safe to cancel.
    ///
    /// # Errors
    /// As [`Watch::next`]; see also [`Watch::check_has_whole_transactions`].
    pub async fn next_transaction(&mut self) -> Result<Vec<WatchEvent>, Error> {
        self.check_has_whole_transactions()?;
        let first = self.next().await?;
        Ok(self.with_rest_of_transaction(first))
    }

    /// # Errors
    /// [`Error::Invalid`] if the watch is of a prefix without a hash tag; [`ErrorCode::Refused`] until the protocol level is 0.8.
    pub fn check_has_whole_transactions(&self) -> Result<(), Error> {
        self.has_whole_transactions.clone()
    }

    /// The events of one entry arrive together, so this never waits.
    pub(crate) fn with_rest_of_transaction(&mut self, first: WatchEvent) -> Vec<WatchEvent> {
        let mut events = vec![first];
        while let Some(WatchEvent::Changed { more: true, .. }) = events.last()
            && let Some(next) = self.pending.take()
        {
            events.push(next);
        }
        events
    }

    /// As [`Watch::next`], and also reports each change of [`Watch::status`].
    ///
    /// # Errors
    /// As there.
    pub async fn next_update(&mut self) -> Result<WatchUpdate, Error> {
        loop {
            let status = self.status();
            if status != WatchStatus::Ended && status != self.reported {
                self.reported = status;
                return Ok(WatchUpdate::Status(status));
            }
            if let Some(event) = self.take_event()? {
                return Ok(WatchUpdate::Event(event));
            }
            // A watch that is current can become outdated just because time passes.
            let wake_at = if status == WatchStatus::Current { self.absences.borrow().outdated_at } else { None };
            self.wait(wake_at).await;
        }
    }

    /// Instead of [`Watch::next`]: the next events of one partition, and the position up to which all are reported with them.
    /// Safe to cancel.
    ///
    /// # Errors
    /// As there.
    pub async fn next_batch(&mut self) -> Result<(PartitionId, Vec<WatchEvent>, Option<Seq>), Error> {
        let (batch, _) = self.batches.next().await.ok_or_else(ended_unexpectedly)?;
        let EventBatch { partition, events, complete_through } = batch?;
        Ok((partition, events, complete_through.map(|position| position.seq)))
    }

    /// The position after the last event that [`Watch::next`] returned. A later watch can continue from it with
    /// [`WatchFrom::After`](crate::WatchFrom::After).
    pub fn cursor(&self) -> &Cursor {
        self.pending.cursor()
    }

    /// Whether the events that were taken so far show the present. If they don't, that is noticed within about five seconds, and
    /// lasts until the missed events were taken. From the first call on, that costs a request to each node per second.
    pub fn status(&mut self) -> WatchStatus {
        if let Some(Confirmation { client, partitions, absences }) = self.confirmation.take() {
            self.tasks.spawn_on(absence::confirm(client, partitions, absences), &self.runtime);
        }
        self.known_status()
    }

    /// As [`Watch::status`], but it begins no requests. Without those, a primary that was replaced may go unnoticed.
    pub fn known_status(&mut self) -> WatchStatus {
        // Read first: the task queues the missed events before it says that all is well.
        let absences = *self.absences.borrow_and_update();
        self.receive_until_an_event_waits();
        let has_passed = |time: Option<Instant>| time.is_some_and(|time| time <= Instant::now());
        if self.failure.is_some() {
            WatchStatus::Ended
        } else if self.is_loading() {
            WatchStatus::Loading
        } else if let Some((_, partition)) = absences.longest() {
            WatchStatus::Away { partition }
        } else if has_passed(absences.outdated_at) || has_passed(self.pending.outdated_at()) {
            WatchStatus::Behind
        } else {
            WatchStatus::Current
        }
    }

    /// Whether [`Watch::status`] is [`WatchStatus::Loading`]. This costs nothing.
    pub fn is_loading(&self) -> bool {
        self.pending.is_loading()
    }

    /// Lets the watch end with [`ErrorCode::Unavailable`] if a partition is unavailable for this long.
    #[must_use]
    pub fn fail_if_away_for(mut self, limit: Duration) -> Watch {
        self.absence_max = Some(limit);
        self.status();
        self
    }

    fn take_event(&mut self) -> Result<Option<WatchEvent>, Error> {
        match (self.pending.take(), &self.failure) {
            (None, Some(failure)) => Err(failure.clone()),
            (event, _) => Ok(event),
        }
    }

    /// Waits until there may be an event, a failure or another status, or until `wake_at`.
    async fn wait(&mut self, wake_at: Option<Instant>) {
        let absence = self.absences.borrow().longest();
        tokio::select! {
            biased;
            queued = self.batches.next() => match queued {
                Some(queued) => self.receive(queued),
                None => self.fail(ended_unexpectedly()),
            },
            Ok(()) = self.absences.changed() => {}
            () = sleep_until_some(wake_at) => {}
            error = away_for_too_long(absence, self.absence_max) => self.fail(error),
        }
    }

    /// Never waits.
    fn receive_until_an_event_waits(&mut self) {
        while self.pending.is_empty()
            && self.failure.is_none()
            && let Some(queued) = self.batches.try_next()
        {
            self.receive(queued);
        }
    }

    fn receive(&mut self, (batch, outdated_at): queue::Queued) {
        match batch {
            Ok(batch) => self.pending.add(batch, outdated_at),
            Err(error) => self.fail(error),
        }
    }

    fn fail(&mut self, error: Error) {
        self.failure = Some(error);
        self.tasks.abort_all();
    }
}

/// Resolves when the absence has lasted for `limit`. Without an absence or a limit, it never does.
async fn away_for_too_long(absence: Option<Absence>, limit: Option<Duration>) -> Error {
    let (Some((since, partition)), Some(limit)) = (absence, limit) else { return pending().await };
    let Some(deadline) = since.checked_add(limit) else { return pending().await };
    sleep_until(deadline).await;
    let seconds = limit.as_secs_f64();
    let message = format!("the watch has heard nothing of {partition} for {seconds} s; resume it from its cursor");
    Error::NotDone { code: ErrorCode::Unavailable, message }
}

fn ended_unexpectedly() -> Error {
    Error::NotDone { code: ErrorCode::Internal, message: "the watch ended unexpectedly".to_owned() }
}
