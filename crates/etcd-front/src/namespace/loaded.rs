//! This front's state of a namespace: follows the log, appends to it, and publishes what is committed.

use super::lease_time::{Sightings, Vagueness};
use super::shared::{Outage, Proof, Shared, Snapshot};
use super::upkeep::Upkeep;
use crate::blocking;
use crate::machine::{Draft, Replay, State};
use crate::refusal::Refusal;
use crate::storage::{Error, Gap, Head, Precedence, PreparedSwap, Swap};
use futures::FutureExt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// A call to the store that takes this long is an outage. After one, clients get some time to renew their leases.
const OUTAGE: Duration = Duration::from_secs(1);
const RENEWAL_TIME: Duration = Duration::from_secs(2);
/// The clock of leases may stand still just before a deadline, so the writer waits at least this long between checks.
const EXPIRY_PAUSE_MS: i64 = 20;
/// How long watchers can still get the events before a compaction, unless memory is short.
const EVENTS_OUTLIVE_COMPACTION: Duration = Duration::from_secs(5);
/// How many events are pruned between two commits, at least. That takes about a millisecond.
const PRUNED_EVENTS_MIN: u64 = 256;
/// A state that differs from the next one in more versions takes long to free.
const QUICKLY_FREED_VERSIONS: u64 = 10_000;
/// A longer part of the log is not applied beside the published state, unless that is twice as large.
const SHORT_LAG_BYTES: u64 = 16 << 20;
/// Changes of more keys take long to apply. That work must not be repeated after each lost race, while reads wait for it.
const REPORTED_BYTES_MAX: u64 = 2 << 20;
/// Clients should go to another front while this much is loaded again.
const LONG_RELOAD_BYTES: u64 = 16 << 20;

pub(super) struct LoadedNamespace {
    shared: Arc<Shared>,
    known: Option<Arc<Snapshot>>,
    /// The last state, if the front is too far behind to follow the log beside it. [`LoadedNamespace::load`] takes it.
    stale: Option<Arc<Snapshot>>,
    /// The namespace's ID, and the last revision that this front has published.
    last: Option<(u64, i64)>,
    /// The log lacks revisions that this front has published.
    has_diverged: bool,
    /// No lease is ended before this time, so that clients can renew after an outage.
    expires_after: Instant,
    /// A time, and the revision before which events are forgotten at that time.
    forgets: Option<(Instant, i64)>,
    /// The serial number of the newest version at the last pruning.
    pruned_at: u64,
    upkeep: Upkeep,
}

/// A commit whose outcome is not known yet.
pub(super) struct Proposal {
    pub(super) head: Head,
    pub(super) state: State,
    pub(super) began: Instant,
    /// By the clock of the leases.
    began_ms: i64,
    ticket: u64,
    vagueness: Vagueness,
}

/// A commit that has won.
pub(super) struct Committed {
    pub(super) snapshot: Arc<Snapshot>,
    /// Another writer has lost since the commit before.
    pub(super) is_contended: bool,
}

impl LoadedNamespace {
    pub(super) fn new(shared: Arc<Shared>) -> LoadedNamespace {
        LoadedNamespace {
            shared,
            known: None,
            stale: None,
            last: None,
            has_diverged: false,
            expires_after: Instant::now(),
            forgets: None,
            pruned_at: 0,
            upkeep: Upkeep::default(),
        }
    }

    /// The state, unless a newer head has been seen.
    pub(super) fn newest(&self) -> Option<Arc<Snapshot>> {
        self.known.clone().filter(|known| *self.shared.seen.borrow() <= known.head.version())
    }

    pub(super) fn is_loaded(&self) -> bool {
        self.known.is_some()
    }

    /// Whether a checkpoint waits for a commit.
    pub(super) fn has_offer(&self) -> bool {
        self.known.as_ref().is_some_and(|known| self.upkeep.offer(&known.head).is_some())
    }

    /// When the next lease may be ended.
    pub(super) fn expires_at(&self) -> Instant {
        let deadline_ms = self.known.as_ref().and_then(|known| known.state.next_deadline_ms());
        let left_ms = deadline_ms.map_or(i64::MAX, |ms| ms - self.shared.now_ms());
        let left_ms = if left_ms > 0 { left_ms.clamp(EXPIRY_PAUSE_MS, 3_600_000) } else { 0 };
        (Instant::now() + Duration::from_millis(left_ms.unsigned_abs())).max(self.expires_after)
    }

    pub(super) fn note_failure(&mut self) {
        self.shared.note_version(Shared::UNKNOWN);
        self.expires_after = Instant::now() + RENEWAL_TIME;
    }

    /// Returns when there is something to do for [`LoadedNamespace::catch_up`], [`LoadedNamespace::prune`] or a commit. Safe to cancel.
    pub(super) async fn wait_for_work(&mut self) {
        let expires_at = self.expires_at();
        let forgets_at = self.forgets.map(|(at, _)| at);
        let has_work = self.has_offer() || self.known.as_ref().is_some_and(|known| known.state.keys.needs_pruning());
        let is_busy = has_work && self.shared.published.borrow().is_ok();
        let compaction = self.known.as_ref().and_then(|known| known.head.compactions(&known.state).next());
        let compacts_in_s = compaction.map(|(due_s, _)| due_s.saturating_sub(self.shared.log.wall_clock_s()).min(3600));
        let compacts_at = (Instant::now() + Duration::from_secs(compacts_in_s.unwrap_or(0))).max(self.expires_after);
        let newer_head = self.newer_head();
        tokio::select! {
            biased;
            () = self.upkeep.saved() => {}
            () = newer_head => {}
            // Reading the head first tells of renewals at other fronts, and of an outage.
            () = tokio::time::sleep_until(expires_at) => self.shared.note_version(Shared::UNKNOWN),
            () = tokio::time::sleep_until(forgets_at.unwrap_or(expires_at)), if forgets_at.is_some() => {}
            () = tokio::time::sleep_until(compacts_at), if compacts_in_s.is_some() => {}
            () = std::future::ready(()), if is_busy => {}
        }
    }

    fn newer_head(&self) -> impl Future<Output = ()> + use<> {
        self.shared.version_after(self.known.as_ref().map_or(0, |known| known.head.version())).map(drop)
    }

    /// The state at the newest head that was seen, if watches report the way there within `patience`.
    ///
    /// P36 (etcd namespaces): nothing has confirmed this state. It is only good as the base of a commit, and is never published.
    pub(super) async fn reported(&self, patience: Duration) -> Option<Arc<Snapshot>> {
        let Shared { tail, log, seen, .. } = &*self.shared;
        let known = self.known.as_ref()?;
        let version = *seen.borrow();
        if version == Shared::UNKNOWN || !tail.is_live() {
            return None;
        }
        let report = async {
            let head = Head::decode(log.name(), tail.head(version).await?).ok()?;
            // P49 (revoked): only a read of the head closes the connections of revoked credentials.
            let admits_the_same = !head.is_removed && head.credentials == known.head.credentials;
            let is_quick = head.used_bytes.abs_diff(known.head.used_bytes) <= REPORTED_BYTES_MAX;
            if !(admits_the_same && is_quick && self.can_follow(known, &head)) {
                return None;
            }
            tail.reach(head.end).await;
            Some(head)
        };
        let head = timeout(patience, report).await.ok()??;
        let state = self.replay_tail(known, &head).await?;
        Some(Arc::new(Snapshot { head, state, proof: Proof::default() }))
    }

    /// The state at `head`, if the watch has reported all slots up to there.
    async fn replay_tail(&self, known: &Snapshot, head: &Head) -> Option<State> {
        let pieces = self.shared.tail.pieces(known.head.end, head.end)?;
        let mut replay = Replay::new(known.state.clone());
        let now_ms = self.shared.now_ms();
        blocking::run_if(!pieces.is_empty(), move || {
            pieces.iter().try_for_each(|piece| replay.feed(piece, now_ms)).ok()?;
            replay.finish()
        })
        .await
    }

    /// Whether the log from `known` to `head` may be applied beside the published state.
    fn can_follow(&self, known: &Snapshot, head: &Head) -> bool {
        let is_same = head.id == known.head.id && !self.is_restored(head);
        let is_near = head.end.bytes_after(known.head.end) <= SHORT_LAG_BYTES.max(head.used_bytes / 2);
        let fits = head.used_bytes <= known.head.used_bytes.max(self.shared.retained.memory.bytes_max());
        is_same && is_near && fits
    }

    /// Waits for `work`, and keeps up with the log meanwhile, so that reads go on.
    pub(super) async fn follow_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                biased;
                outcome = &mut work => return outcome,
                () = self.newer_head() => {}
            }
            if !matches!(self.catch_up().await, Ok(Some(_))) {
                self.note_failure();
                return work.await;
            }
        }
    }

    /// `None` if another writer was first. The caller has to catch up then.
    pub(super) async fn commit(
        &mut self,
        before: &Head,
        draft: &Draft,
        precedence: Precedence,
    ) -> Result<Option<Committed>, Error> {
        let (proposal, swap) = self.propose(before, draft, precedence);
        let swap = self.call(swap.send()).await?;
        Ok(self.settle(before, proposal, swap))
    }

    /// Prepares a commit. `before` may be the head of a proposal that is still in flight.
    pub(super) fn propose(&mut self, before: &Head, draft: &Draft, precedence: Precedence) -> (Proposal, PreparedSwap) {
        let shared = &self.shared;
        let mut head = before.clone();
        let state = draft.state.clone();
        let began_ms = shared.now_ms();
        let (is_vague, vagueness) = shared.retained.leases.is_vague(&state);
        head.describe(&state, began_ms);
        head.is_lease_left_vague = is_vague;
        head.cluster = shared.log.cluster();
        // P112 (chains of commits): if this commit fails, no other one may store the head that its successor expects.
        head.nonce = shared.log.new_id();
        // A writer whose chain goes on doesn't wait for work, and would not notice the checkpoint.
        let _is_saved = self.upkeep.saved().now_or_never();
        if let Some(checkpoint) = self.upkeep.offer(before) {
            head.name_checkpoint(checkpoint);
        }
        let swap = shared.log.prepare_swap(head, &draft.log.clone().into(), precedence);
        let head = swap.head().clone();
        (Proposal { head, state, began: Instant::now(), began_ms, ticket: shared.ticket(), vagueness }, swap)
    }

    /// Publishes a proposal if it has won. Call it in the order of the proposals, with the stored head that each was to replace.
    pub(super) fn settle(&mut self, before: &Head, proposal: Proposal, swap: Swap) -> Option<Committed> {
        let shared = self.shared.clone();
        let Proposal { state, began, began_ms, ticket, vagueness, .. } = proposal;
        self.note_answer(began);
        if matches!(swap, Swap::CheckpointLost) {
            self.upkeep.withdraw_offer();
        }
        let Swap::Done { head, is_contended } = swap else { return None };
        // P49 (revoked): a read that began after this commit can find any head that was in flight then.
        let earlier = self.known.iter().flat_map(|known| &known.proof.replaced);
        let mut replaced: Vec<_> = earlier.filter(|(_, ended)| *ended > ticket).cloned().collect();
        replaced.extend(before.stored().map(|found| (found.clone(), shared.ticket())));
        shared.set_outage(Outage::CutOff, false);
        shared.retained.leases.note_commit(vagueness);
        let snapshot = self.publish(*head, state, Proof { ticket, replaced });
        self.upkeep.committed(&shared.log, &snapshot, before, began_ms);
        Some(Committed { snapshot, is_contended })
    }

    /// Waits for a call to the store, and keeps leases from ending because of that wait.
    async fn call<T>(&mut self, call: impl Future<Output = T>) -> T {
        let began = Instant::now();
        let wait = self.shared.retained.leases.begin_wait();
        let outcome = call.await;
        self.shared.retained.leases.end_wait(wait);
        self.note_answer(began);
        outcome
    }

    fn note_answer(&mut self, call_began: Instant) {
        if call_began.elapsed() > OUTAGE {
            self.expires_after = Instant::now() + RENEWAL_TIME;
        }
    }

    /// The state at a head that was read after this call began. `None`: the caller must let go of all states, and then call
    /// [`LoadedNamespace::load`]. So a front never holds two whole ones.
    pub(super) async fn catch_up(&mut self) -> Result<Option<Arc<Snapshot>>, Error> {
        let caught_up = self.follow_log().await;
        if matches!(caught_up, Err(Error::Missing(_))) {
            tokio::spawn(self.shared.log.clone().delete_hint());
        }
        if matches!(caught_up, Ok(None) | Err(Error::Missing(_))) && self.is_loaded() {
            self.stale = self.known.take();
            self.upkeep = Upkeep::default();
            self.shared.published.send_modify(|published| *published = Err(Refusal::NoLeader));
            self.shared.note_version(Shared::UNKNOWN);
        }
        self.publish_outcome(caught_up)
    }

    async fn read_head(&mut self) -> Result<(Head, Proof), Error> {
        let shared = self.shared.clone();
        shared.seen.send_replace(0);
        let ticket = shared.ticket();
        let head = self.call(shared.log.head()).await;
        if matches!(head, Ok(_) | Err(Error::Missing(_))) {
            let valid = head.as_ref().ok().and_then(|head| head.credentials.as_deref()).unwrap_or_default();
            if shared.credentials.borrow().as_deref() != Some(valid) {
                shared.credentials.send_replace(Some(valid.to_vec()));
            }
        }
        Ok((head?, Proof { ticket, replaced: Vec::new() }))
    }

    async fn follow_log(&mut self) -> Result<Option<Arc<Snapshot>>, Error> {
        let shared = self.shared.clone();
        let Some(known) = self.known.clone() else { return Ok(None) };
        let (head, proof) = self.read_head().await?;
        if !self.can_follow(&known, &head) {
            return Ok(None);
        }
        if let Some(state) = self.replay_tail(&known, &head).await {
            return Ok(Some(self.publish(head, state, proof)));
        }
        let replay = shared.log.replay(Replay::new(known.state.clone()), known.head.end, &head, shared.now_ms());
        let Ok(state) = self.call(replay).await? else { return Ok(None) };
        Ok(Some(self.publish(head, state, proof)))
    }

    /// Reads the namespace while no state is published.
    pub(super) async fn load(&mut self) -> Result<(), Error> {
        let shared = self.shared.clone();
        let loaded = shared.or_outage(Outage::Behind, Box::pin(self.read_head_and_state())).await;
        if loaded.is_err() {
            self.drop_stale().await;
            shared.retained.memory.unload();
        }
        if matches!(loaded, Err(Error::TooLarge(_) | Error::Damaged(..))) {
            shared.retained.leases.forget_sightings();
        }
        shared.is_reloading.send_if_modified(|is_reloading| {
            let was_reloading = *is_reloading;
            *is_reloading = false;
            was_reloading
        });
        self.publish_outcome(loaded)
    }

    fn is_restored(&self, head: &Head) -> bool {
        head.cluster != self.shared.log.cluster()
    }

    /// Turns a timeout into an outage, and publishes any other error.
    fn publish_outcome<T>(&self, outcome: Result<T, Error>) -> Result<T, Error> {
        let refusal = outcome.as_ref().err().map(Refusal::from);
        let is_timeout = refusal == Some(Refusal::Timeout);
        self.shared.set_outage(Outage::Behind, is_timeout);
        if !is_timeout && let Err(error) = &outcome {
            let before = self.shared.published.send_replace(Err(Refusal::from(error)));
            if before.err() != refusal {
                tracing::warn!(namespace = %self.shared.log.name(), %error, "can't serve the namespace");
            }
        }
        outcome
    }

    async fn drop_stale(&mut self) {
        let stale = self.stale.take();
        blocking::run_if(stale.is_some(), move || drop(stale)).await;
    }

    async fn read_head_and_state(&mut self) -> Result<(), Error> {
        let shared = self.shared.clone();
        let (mut incomplete, mut turn) = (None, None);
        let damaged = |why| Error::Damaged(shared.log.name().clone(), why);
        loop {
            let sightings = shared.retained.leases.sightings();
            let (head, proof) = self.read_head().await?;
            let mut sightings = sightings.up_to(&head);
            if head.used_bytes > shared.retained.memory.bytes_max() {
                return Err(Error::TooLarge(shared.log.name().clone()));
            }
            shared.retained.memory.set(head.used_bytes);
            let state = match self.read_state(&head, &mut sightings).await? {
                Ok(state) if shared.retained.leases.confirm(&sightings) => state,
                Ok(misdated) => {
                    blocking::run(move || drop(misdated)).await;
                    continue;
                }
                // A newer checkpoint may have replaced this one meanwhile. Only a second gap in the same one is damage.
                Err(Gap::Missing) if incomplete != Some(head.checkpoint) => {
                    incomplete = Some(head.checkpoint);
                    continue;
                }
                Err(Gap::Missing) => return Err(damaged("a part is missing")),
                Err(Gap::Mismatch) => return Err(damaged("a checksum or a change is wrong")),
            };
            self.has_diverged |= self.last.is_some_and(|(id, revision)| id == head.id && state.revision < revision);
            if !self.is_restored(&head) && !self.has_diverged {
                self.publish(head, state, proof);
                return Ok(());
            }
            if self.jump(&head, state.clone()).await? {
                return Ok(());
            }
            // Fronts that have not diverged go on writing, and would always be first.
            if self.has_diverged {
                self.stale = Some(Arc::new(Snapshot { head, state, proof }));
                turn.get_or_insert_with(|| shared.log.wait_in_line()).wait().await;
            }
        }
    }

    async fn read_state(&mut self, head: &Head, sightings: &mut Sightings) -> Result<Result<State, Gap>, Error> {
        let shared = self.shared.clone();
        let is_same = self.last.is_some_and(|(id, _)| id == head.id);
        if !is_same {
            self.has_diverged = false;
            self.forgets = None;
        }
        let stale = match &self.stale {
            Some(stale) if is_same => Some((Replay::pruning(stale.state.clone()), stale.head.end)),
            _ => None,
        };
        self.drop_stale().await;
        if let Some((replay, from)) = stale {
            match self.call(shared.log.replay(replay, from, head, shared.now_ms())).await? {
                Ok(state) => return Ok(Ok(state)),
                Err(gap) => self.has_diverged |= gap == Gap::Mismatch,
            }
        }
        if is_same && head.used_bytes >= LONG_RELOAD_BYTES && !*shared.is_reloading.borrow() {
            tracing::warn!(namespace = %shared.log.name(), "has fallen behind a checkpoint, and loads the namespace again");
            shared.is_reloading.send_replace(true);
        }
        let now_ms = shared.now_ms();
        self.call(shared.log.load(head, |place| sightings.date(place).unwrap_or(now_ms))).await
    }

    /// P36 (etcd namespaces): after a restore or a loss of data, clients know revisions that the log lacks. None may be used again.
    /// Returns `false` if another writer was first.
    async fn jump(&mut self, head: &Head, state: State) -> Result<bool, Error> {
        let published = self.last.map_or(0, |(_, revision)| revision);
        let revision = self.shared.log.unused_revision_after(state.revision.max(head.revision).max(published));
        let mut draft = Draft::new(state, head.settings.quota_bytes, self.shared.now_ms());
        draft.jump_to(revision);
        let jumped = self.commit(head, &draft, Precedence::First).await?;
        if jumped.is_some() {
            self.has_diverged = false;
            tracing::warn!(namespace = %self.shared.log.name(), revision, "the namespace was restored; its history begins anew");
        }
        Ok(jumped.is_some())
    }

    fn publish(&mut self, head: Head, state: State, proof: Proof) -> Arc<Snapshot> {
        self.shared.retained.leases.publish(&head, &state);
        self.last = Some((head.id, state.revision));
        self.shared.retained.memory.set(state.bytes());
        let lingering_bytes = state.keys.lingering_bytes();
        if lingering_bytes > 0 && state.bytes() + lingering_bytes > self.shared.retained.memory.room_bytes() {
            self.forgets = Some((Instant::now(), state.keys.compacted()));
        } else if self.forgets.is_none() && state.keys.events_from() < state.keys.compacted() {
            self.forgets = Some((Instant::now() + EVENTS_OUTLIVE_COMPACTION, state.keys.compacted()));
        }
        self.upkeep.follow(&self.shared.log, &head);
        self.shared.tail.forget_through(head.end);
        let snapshot = Arc::new(Snapshot { head, state, proof });
        if let Some(old) = self.known.replace(snapshot.clone())
            && old.state.keys.serial().abs_diff(snapshot.state.keys.serial()) > QUICKLY_FREED_VERSIONS
        {
            blocking::free_later(old);
        }
        let was_serving = self.shared.published.send_replace(Ok(snapshot.clone())).is_ok();
        if !was_serving {
            tracing::info!(namespace = %self.shared.log.name(), revision = snapshot.state.revision, "serving");
        }
        snapshot
    }

    /// Publishes the state again, if some of it can be [pruned](LoadedNamespace::pruned).
    pub(super) async fn prune(&mut self) {
        let Some(known) = self.known.clone().filter(|_| self.shared.published.borrow().is_ok()) else {
            self.forgets.take_if(|(at, _)| *at <= Instant::now());
            return;
        };
        if let Some(state) = self.pruned(&known.state).await {
            self.publish(known.head.clone(), state, known.proof.clone());
        }
    }

    /// Frees a little of what compactions have dropped: more than was written since the last call, so it keeps up with any load.
    /// `None` if there is nothing to free.
    pub(super) async fn pruned(&mut self, state: &State) -> Option<State> {
        let due = self.forgets.take_if(|(at, _)| *at <= Instant::now());
        let serial = state.keys.serial();
        let written = serial.saturating_sub(self.pruned_at);
        self.pruned_at = serial;
        if due.is_none() && !state.keys.needs_pruning() {
            return None;
        }
        let mut state = state.clone();
        let events_max = (PRUNED_EVENTS_MIN + 2 * written).min(64 * PRUNED_EVENTS_MIN);
        let prune = move || {
            if let Some((_, revision)) = due {
                state.keys.forget_events(revision);
            }
            state.keys.prune(events_max as usize);
            state
        };
        Some(blocking::run(prune).await)
    }
}
