//! P57 (etcd's locks): impatient clients compete for one lock during a storm of faults. They give calls up, and repeat them at any
//! front, or give up for good. Some calls reach their front late, and some fronts learn late that a call was given up.

use super::club::{Club, MEMBERS, PAUSE};
use super::faults;
use super::stage::Stage;
use crate::world::Moment;
use etcd_front::api::LeaseRevokeRequest;
use etcd_front::api::lock::{LockRequest, LockResponse};
use futures::StreamExt;
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Status};

const STORM: Duration = Duration::from_secs(60);
/// After a fault, a front's calls may still be waiting for their timeouts.
const RECOVERY: Duration = Duration::from_secs(15);
/// How long a failed call's key may stay while nothing is wrong.
const WITHDRAWAL_MAX: Duration = Duration::from_secs(4);
const LATENESS_MAX: Duration = Duration::from_secs(3);

/// The calls of one member with one lease.
struct Turn<'a> {
    club: &'a Club<'a>,
    user: &'a str,
    lease: i64,
    /// The fronts that have got a call, each with its process.
    fronts: Vec<(usize, Option<u64>)>,
    /// Calls that are given up, but not for their fronts. They have sent the answer if the flag is set.
    lingering: JoinSet<()>,
    is_answer_lost: Rc<Cell<bool>>,
    has_lingered: bool,
    was_forbidden: bool,
}

pub(super) async fn run(stage: &Stage) {
    let club = &Club::found(stage).await;
    let (holder, end) = (&Cell::new(None), Instant::now() + STORM);
    let compete = |user| async move {
        while Instant::now() < end {
            let lease = club.new_lease().await;
            Turn::new(club, user, lease).take(holder).await;
            club.as_root("Lease/LeaseRevoke", LeaseRevokeRequest { id: lease }).await;
        }
    };
    let members = timeout(10 * STORM, futures::future::join_all(MEMBERS.map(compete)));
    tokio::select! {
        biased;
        (outcome, ()) = futures::future::join(members, faults::storm(stage, STORM)) => if outcome.is_err() {
            stage.world.violate("P57: each client gets its turn", "one still waits");
        },
        never = club.keep_changing_rights() => match never {},
        never = club.keep_renewing() => match never {},
    }
}

impl<'a> Turn<'a> {
    fn new(club: &'a Club<'a>, user: &'a str, lease: i64) -> Turn<'a> {
        let (fronts, lingering, is_answer_lost) = Default::default();
        Turn { club, user, lease, fronts, lingering, is_answer_lost, has_lingered: false, was_forbidden: false }
    }

    fn has_key(&self) -> bool {
        self.club.stage.has_key(&self.club.name, &format!("l/{:x}", self.lease))
    }

    async fn take(mut self, holder: &Cell<Option<i64>>) {
        let world = &self.club.stage.world;
        loop {
            let holder_before = holder.get();
            if self.ask().await {
                return self.hold(holder).await;
            }
            if world.chance(if self.was_forbidden { 700 } else { 150 }) {
                while self.lingering.join_next().await.is_some() {}
                // A repeated call that finds its key first is granted at once, so its answer may be lost, too.
                let has_waited = holder_before.is_some() && holder.get() == holder_before && !self.has_lingered;
                if !self.is_answer_lost.get() && (self.fronts.len() == 1 || has_waited) {
                    self.judge_withdrawal().await;
                }
                return;
            }
        }
    }

    /// One call. Returns whether the client has got the lock.
    async fn ask(&mut self) -> bool {
        let Turn { club, user, lease, .. } = *self;
        let (stage, world) = (club.stage, &club.stage.world);
        let front = stage.any_front();
        let process = stage.process(front);
        let Ok((session, token)) = club.connect(user, front).await else {
            sleep(PAUSE).await;
            return false;
        };
        self.fronts.push((front, process));
        let mut answers =
            session.call::<LockResponse>("Lock/Lock", token.as_deref(), &LockRequest { name: "l".into(), lease });
        let delay = if world.chance(200) { world.time_up_to(LATENESS_MAX) } else { Duration::ZERO };
        let mut call = Box::pin(async move {
            sleep(delay).await;
            answers.next().await.unwrap_or_else(|| Err(Status::unavailable("the connection is closed")))
        });
        // Some calls are given up while they are on their way, and some after waiting.
        let patience = world.time_up_to(Duration::from_millis(if world.chance(400) { 40 } else { 16_000 }));
        let outcome = timeout(patience, &mut call).await;
        world.trace(format_args!("{user} with {lease:x} at {front}, late by {delay:?}: {outcome:?}"));
        match outcome {
            Ok(Ok(_)) => return true,
            Ok(Err(why)) => self.judge_refusal(front, &why).await,
            Err(_) if !delay.is_zero() || world.chance(200) => {
                let (left, is_answer_lost) = (delay + world.time_up_to(LATENESS_MAX), self.is_answer_lost.clone());
                self.has_lingered = true;
                self.lingering.spawn_local(async move {
                    if matches!(timeout(left, call).await, Ok(Ok(_))) {
                        is_answer_lost.set(true);
                    }
                });
            }
            Err(_) => {}
        }
        false
    }

    async fn judge_refusal(&mut self, front: usize, why: &Status) {
        let stage = self.club.stage;
        self.club.note_refusal(why);
        self.was_forbidden |= matches!(why.code(), Code::PermissionDenied | Code::Unauthenticated);
        // A call that arrives late offers the key before it deletes it. A front in trouble can miss that.
        let may_miss_offer = self.fronts.len() > 1 && stage.calm_for(front) < RECOVERY;
        if why.code() == Code::Unknown && !may_miss_offer {
            stage.world.violate("P57: a waiter keeps its place", format_args!("{:x}: {}", self.lease, why.message()));
        }
        sleep(PAUSE).await;
    }

    async fn hold(&mut self, holder: &Cell<Option<i64>>) {
        let (world, lease) = (&self.club.stage.world, self.lease);
        if let Some(other) = holder.replace(Some(lease)) {
            world.violate("P57: a lock has one holder", format_args!("{lease:x} and {other:x}"));
        }
        while self.lingering.try_join_next().is_some() {}
        world.count(if self.lingering.is_empty() { Moment::LockHeld } else { Moment::LockHeldBesideEarlierCall });
        world.wait_up_to(Duration::from_secs(3)).await;
        if !self.has_key() {
            world.violate("P57: a lock has one holder", format_args!("{lease:x} has lost its key"));
        }
        holder.set(None);
    }

    /// Only the front of a call can withdraw its key.
    async fn judge_withdrawal(&self) {
        let (stage, failed_at) = (self.club.stage, Instant::now());
        while self.fronts.iter().all(|(front, process)| process.is_some() && stage.process(*front) == *process) {
            sleep(Duration::from_secs(1)).await;
            if !self.has_key() {
                let moment =
                    if self.was_forbidden { Moment::ForbiddenCallWithdrew } else { Moment::FailedCallWithdrew };
                return stage.world.count(moment);
            }
            let is_calm = self.fronts.iter().all(|(front, _)| stage.calm_for(*front) > RECOVERY);
            if is_calm && failed_at.elapsed() > WITHDRAWAL_MAX {
                return stage.world.violate("P57: a failed call gives up its key", format_args!("{:x}", self.lease));
            }
        }
    }
}
