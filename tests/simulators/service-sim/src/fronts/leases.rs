//! A client that takes a lease, renews it a few times at any front, and abandons it. Nobody asks a front when it ends, because
//! that would keep the namespace in memory.

use super::client::Client;
use super::stage::{Past, Stage, Tenant};
use crate::world::Moment;
use etcd_front::api::{LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;

const STEP: Duration = Duration::from_millis(200);
/// A front notices an outage only after its beginning.
const COUNTED_OF_OUTAGE: Duration = Duration::from_secs(1);
/// A front that has the namespace in memory goes first.
const LATENESS_MAX: Duration = Duration::from_secs(6);
/// After a fault, a front's calls may still be waiting for their timeouts.
const RECOVERY: Duration = Duration::from_secs(13);
/// After the store has lost writes, a watch may be stuck for this long.
const DEAFNESS_MAX: Duration = Duration::from_secs(45);

/// The world when a grant or a renewal was sent.
struct Sent {
    uptime: Duration,
    past: Past,
    checkpoints: u64,
    /// The fronts that could hear of it, each with its process.
    observers: Vec<(usize, Option<u64>)>,
}

struct Lease<'a> {
    stage: &'a Stage,
    tenant: &'a Tenant,
    era: u64,
    key: String,
    ttl: Duration,
    /// Of the last one that was acknowledged.
    sent: Sent,
}

fn sent_now(stage: &Stage, tenant: &Tenant) -> Sent {
    let past = stage.past.get();
    let can_hear = past.lost_at.is_none_or(|at| at.elapsed() > DEAFNESS_MAX);
    let observers = (0..stage.fronts()).filter(|front| can_hear && stage.calm_for(*front) > RECOVERY);
    let observers = observers.map(|front| (front, stage.process(front))).collect();
    // An outage may be under way.
    let past = Past { outages: past.outages - u64::from(past.down_since.is_some()), ..past };
    Sent { uptime: stage.uptime(), past, checkpoints: tenant.checkpoints.get(), observers }
}

pub(super) async fn keep_leasing(stage: &Stage, tenant: &Tenant) -> Infallible {
    loop {
        stage.world.wait_up_to(Duration::from_secs(15)).await;
        if let Some(lease) = Lease::hold(stage, tenant).await {
            futures::join!(lease.judge_that_it_lasts(), lease.judge_that_it_ends());
        }
    }
}

impl<'a> Lease<'a> {
    /// `None` if it is gone already, or may never have existed.
    async fn hold(stage: &'a Stage, tenant: &'a Tenant) -> Option<Lease<'a>> {
        let (world, era, client) = (&stage.world, tenant.era()?, Client::connect(stage, tenant).await?);
        let (id, ttl_s, sent) = (1 + stage.serial().cast_signed(), world.between(3, 45), sent_now(stage, tenant));
        let _: LeaseGrantResponse =
            client.call("Lease/LeaseGrant", LeaseGrantRequest { id, ttl: ttl_s.cast_signed() }).await.ok()?;
        let mut lease = Lease { stage, tenant, era, key: format!("/l/{id}"), ttl: Duration::from_secs(ttl_s), sent };
        world.trace(format_args!("{} has {} for {ttl_s} s", tenant.name, lease.key));
        client.put(&lease.key, "".into(), id).await.ok()?;
        drop(client);
        while world.chance(400) {
            world.wait_up_to(lease.ttl / 2).await;
            let Some(client) = Client::connect(stage, tenant).await else { continue };
            let sent = sent_now(stage, tenant);
            match client.call("Lease/LeaseKeepAlive", LeaseKeepAliveRequest { id }).await {
                Ok(LeaseKeepAliveResponse { ttl: 1.., .. }) => lease.sent = sent,
                Ok(_) if lease.is_in_its_era() && !lease.certain_time_left().is_zero() => lease.report_early_end(),
                Ok(_) => return None,
                // It may have been renewed, or be yet.
                Err(_) => lease.sent.observers.clear(),
            }
        }
        Some(lease)
    }

    fn is_in_its_era(&self) -> bool {
        self.tenant.era() == Some(self.era)
    }

    fn outages(&self) -> u32 {
        (self.stage.past.get().outages - self.sent.past.outages) as u32
    }

    fn certain_time_left(&self) -> Duration {
        (self.sent.uptime + self.ttl).saturating_sub(self.stage.uptime() + COUNTED_OF_OUTAGE * self.outages())
    }

    fn report_early_end(&self) {
        let what = format!("{} of {} had {:?} left", self.key, self.tenant.name, self.certain_time_left());
        self.stage.world.violate("P50: no lease ends early", what);
    }

    async fn judge_that_it_lasts(&self) {
        while self.certain_time_left() > 2 * STEP {
            sleep(STEP).await;
        }
        if !self.is_in_its_era() || self.certain_time_left().is_zero() {
            return;
        }
        if !self.stage.has_key(&self.tenant.name, &self.key) {
            return self.report_early_end();
        }
        self.stage.world.count(if self.outages() > 0 { Moment::LeaseLastedThroughOutage } else { Moment::LeaseLasted });
    }

    /// It must end when any one front has been undisturbed for its TTL.
    async fn judge_that_it_ends(&self) {
        let (stage, mut observers) =
            (self.stage, Vec::from_iter(self.sent.observers.iter().map(|it| (*it, Duration::ZERO))));
        while observers.iter().all(|(_, counted)| *counted < self.ttl + LATENESS_MAX) {
            sleep(STEP).await;
            observers.retain(|((front, process), _)| stage.process(*front) == *process);
            if observers.is_empty() || !self.is_in_its_era() {
                return;
            }
            for (_, counted) in observers.iter_mut().filter(|((front, _), _)| stage.calm_for(*front) > RECOVERY) {
                *counted += STEP;
            }
        }
        let was_interrupted = stage.past.get().interruptions > self.sent.past.interruptions;
        let has_checkpoint = self.tenant.checkpoints.get() > self.sent.checkpoints;
        // P50 (leases) leaves this out: a front that has missed some of the time may have written the checkpoint.
        if has_checkpoint && (was_interrupted || self.sent.observers.len() < stage.fronts()) {
            return;
        }
        if stage.has_key(&self.tenant.name, &self.key) {
            return stage
                .world
                .violate("P50: a lease ends on time", format_args!("{} of {}", self.key, self.tenant.name));
        }
        stage.world.count(match (was_interrupted, has_checkpoint) {
            (true, _) => Moment::LeaseEndedAfterRestart,
            (_, true) => Moment::LeaseEndedAfterCheckpoint,
            _ => Moment::LeaseEnded,
        });
    }
}
