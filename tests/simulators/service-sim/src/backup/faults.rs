//! Each fault begins, lasts for a random time, and ends. They overlap freely.

use crate::backup::bucket::{CHECK_MAX_MS, LISTING_LAG_MAX, Verb};
use crate::backup::clients;
use crate::backup::judge::{Scene, audit};
use crate::backup::operator::Archivers;
use crate::backup::plan::Fault;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

const LENGTH_MAX: Duration = Duration::from_secs(240);
const OUTAGE_MAX: Duration = Duration::from_secs(2 * 3600);
/// P43 (true times) leaves out a wall clock that returns before an archiver's next look at it.
const WRONG_CLOCK_MIN: Duration = Duration::from_secs(15);
const YEAR_MS: u64 = 365 * 86_400_000;

pub(crate) struct Faults<'a> {
    pub(crate) scene: &'a Scene,
    pub(crate) archivers: &'a Archivers<'a>,
}

impl Faults<'_> {
    /// Begins faults for as long as the plan says, and waits until all have ended.
    pub(crate) async fn storm(&self) {
        let Scene { world, plan, .. } = self.scene;
        let end = Instant::now() + plan.storm;
        let mut running = FuturesUnordered::new();
        let mut next = Instant::now();
        while next < end {
            tokio::select! {
                biased;
                Some(()) = running.next() => {}
                () = sleep_until(next) => {
                    running.extend(world.pick(&plan.faults).map(|fault| Box::pin(self.inflict(*fault))));
                    next += world.time_up_to(3 * plan.fault_pause_max);
                }
            }
        }
        while running.next().await.is_some() {}
    }

    async fn inflict(&self, fault: Fault) {
        let Scene { world, cluster, bucket, .. } = self.scene;
        let mut length = world.time_up_to(LENGTH_MAX);
        let host = world.between(0, 1) as usize;
        let machine = self.archivers.machine(host);
        if fault == Fault::StoreDown && world.chance(20) {
            length = world.time_up_to(OUTAGE_MAX);
        }
        world.trace(format_args!("{fault:?} begins, for {length:?} on host {host}"));
        match fault {
            Fault::StoreLate => lasting(length, |step| add(&mut cluster.lock().delays, step)).await,
            Fault::StoreFlaky => lasting(length, |step| add(&mut cluster.lock().flakiness, step)).await,
            Fault::StoreDown => lasting(length, |step| add(&mut cluster.lock().outages, step)).await,
            Fault::ForgottenChanges => cluster.lock().forget_changes(),
            Fault::Recovery => {
                cluster.lock().lose_last_writes();
                clients::write(self.scene, world.between(0, 60));
            }
            Fault::ColdCopy => self.put_back_a_cold_copy(length).await,
            Fault::ViewleaderRestart => cluster.lock().restart_viewleader(),
            Fault::ArchiverKilled => self.archivers.kill(host),
            Fault::ArchiverPaused => lasting(length, |step| machine.lock().set_paused(step > 0)).await,
            Fault::ArchiverCutOff => lasting(length, |step| machine.lock().is_cut_off = step > 0).await,
            Fault::ArchiverStopped if machine.lock().is_healthy() => drop(self.archivers.stop(host).await),
            Fault::ArchiverStopped => {}
            Fault::SecondArchiver => self.archivers.set_enabled(1, true),
            Fault::OtherKeep => drop(self.archivers.change_keep(Duration::from_secs(world.between(60, 360))).await),
            Fault::ClusterClock => {
                let (error_ms, is_everywhere) = (self.clock_error_ms(), world.chance(500));
                let set = |step: i32| {
                    cluster.lock().clock_error_ms += i64::from(step) * error_ms;
                    for host in (0..2).filter(|_| is_everywhere) {
                        self.archivers.machine(host).lock().clock_error_ms += i64::from(step) * error_ms;
                    }
                };
                lasting(length.max(WRONG_CLOCK_MIN), set).await;
            }
            Fault::HostClock => {
                let error_ms = self.clock_error_ms();
                lasting(length, |step| machine.lock().clock_error_ms += i64::from(step) * error_ms).await;
            }
            Fault::RestartInThePast => self.restart_in_the_past(length).await,
            Fault::RestartAfterTheFuture => self.restart_after_the_future().await,
            Fault::BucketSlow => lasting(length, |step| add(&mut bucket.lock().delays, step)).await,
            Fault::BucketFailsLate => lasting(length, |step| add(&mut bucket.lock().late_failures, step)).await,
            Fault::BucketDown => self.refuse(&Verb::ALL, length).await,
            Fault::BucketRefuses => self.refuse(&Vec::from_iter(world.pick(Verb::ALL)), 2 * length).await,
            Fault::BucketFull => {
                let capacity_bytes = bucket.lock().bytes() + world.between(0, 2_000);
                lasting(length, |step| bucket.lock().capacity_bytes = (step > 0).then_some(capacity_bytes)).await;
            }
            Fault::BucketListsLate => {
                let lag_ms = world.between(1, LISTING_LAG_MAX.as_millis() as u64);
                lasting(2 * length, |step| bucket.lock().listing_lag_ms = if step > 0 { lag_ms } else { 0 }).await;
            }
            Fault::BucketSilent => lasting(length, |step| add(&mut bucket.lock().silences, step)).await,
            Fault::ObjectUnreadable => self.hide_an_object().await,
            Fault::ObjectLost | Fault::ObjectDamaged => self.spoil_an_object(fault == Fault::ObjectLost).await,
            Fault::VolumeVanishes => self.unmount(sleep(length)).await,
        }
        world.trace(format_args!("{fault:?} ends"));
    }

    /// The wall clock is set back while the archivers restart, and a late listing hides their last packs from them.
    async fn restart_in_the_past(&self, length: Duration) {
        let Scene { world, cluster, bucket, .. } = self.scene;
        bucket.lock().listing_lag_ms = world.between(1, LISTING_LAG_MAX.as_millis() as u64);
        sleep(LISTING_LAG_MAX).await;
        self.archivers.kill(0);
        self.archivers.kill(1);
        if world.chance(300) {
            cluster.lock().restart_everything();
        }
        let error_ms = self.clock_error_ms().abs();
        let set = |step: i32| cluster.lock().clock_error_ms -= i64::from(step) * error_ms;
        lasting(length.max(WRONG_CLOCK_MIN), set).await;
        bucket.lock().listing_lag_ms = 0;
    }

    /// The wall clock is ahead for a moment, and right again. Then the archivers restart, and a late listing hides all that from them.
    async fn restart_after_the_future(&self) {
        let Scene { world, cluster, bucket, .. } = self.scene;
        bucket.lock().listing_lag_ms = LISTING_LAG_MAX.as_millis() as u64;
        let error_ms = self.clock_error_ms().abs();
        lasting(WRONG_CLOCK_MIN, |step| cluster.lock().clock_error_ms += i64::from(step) * error_ms).await;
        world.wait_up_to(WRONG_CLOCK_MIN).await;
        self.archivers.kill(0);
        self.archivers.kill(1);
        sleep(LISTING_LAG_MAX).await;
        bucket.lock().listing_lag_ms = 0;
    }

    /// Minutes or years, ahead or behind.
    fn clock_error_ms(&self) -> i64 {
        let world = &self.scene.world;
        let most_ms = world.pick([90_000, 600_000, 3 * 86_400_000, 5 * YEAR_MS]).unwrap_or_default();
        let error_ms = world.between(30_000, most_ms).cast_signed();
        world.trace(format_args!("the error is {} s", error_ms / 1000));
        if world.chance(500) { error_ms } else { -error_ms }
    }

    pub(crate) async fn refuse(&self, verbs: &[Verb], length: Duration) {
        let bucket = &self.scene.bucket;
        self.scene.world.trace(format_args!("the bucket refuses {verbs:?}"));
        bucket.lock().refused.extend(verbs);
        sleep(length).await;
        let refused = &mut bucket.lock().refused;
        for verb in verbs {
            if let Some(index) = refused.iter().position(|other| other == verb) {
                refused.remove(index);
            }
        }
    }

    /// All servers are stopped for the copy, and again when it is put back. Either may be over before any lease ends.
    async fn put_back_a_cold_copy(&self, age: Duration) {
        let Scene { world, cluster, .. } = self.scene;
        let stop = || lasting(world.time_up_to(Duration::from_secs(60)), |step| add(&mut cluster.lock().outages, step));
        stop().await;
        let copy = cluster.lock().disks.clone();
        cluster.lock().restart_everything();
        sleep(age).await;
        stop().await;
        world.trace("the cold copy is put back");
        cluster.lock().put_back(copy);
        // Positions and epochs soon pass those of the history that is gone.
        clients::write(self.scene, world.between(0, 300));
        for _ in 0..world.between(0, 3) {
            cluster.lock().restart_everything();
        }
    }

    /// Old packs are the likeliest, because only they have keys that never change.
    pub(crate) fn pick_a_pack(&self) -> Option<String> {
        let Scene { world, bucket, .. } = self.scene;
        let packs: Vec<String> = bucket.lock().packs().cloned().collect();
        let end = world.between(1, packs.len().max(1) as u64) >> world.between(0, 2);
        world.pick(packs.into_iter().take(end.max(1) as usize))
    }

    /// A running archiver knows the object's index already, so this often restarts them.
    async fn hide_an_object(&self) {
        let Scene { world, bucket, .. } = self.scene;
        let Some(name) = self.pick_a_pack() else { return };
        world.trace(format_args!("{name} is unreadable"));
        bucket.lock().unreadable.push(name.clone());
        if world.chance(700) {
            self.archivers.kill(0);
            self.archivers.kill(1);
        }
        world.wait_up_to(LENGTH_MAX).await;
        let unreadable = &mut bucket.lock().unreadable;
        if let Some(index) = unreadable.iter().position(|other| *other == name) {
            unreadable.remove(index);
        }
    }

    async fn spoil_an_object(&self, is_lost: bool) {
        let name = self.scene.world.pick(self.scene.bucket.lock().objects.keys().cloned());
        if let Some(name) = name.filter(|_| self.scene.bucket.lock().other_disk.is_none()) {
            self.spoil(&name, is_lost);
            audit(self.scene).await;
        }
    }

    /// An [`audit`] must follow, before the upkeep deletes what only the broken points need.
    pub(crate) fn spoil(&self, name: &str, is_lost: bool) {
        let Scene { world, bucket, .. } = self.scene;
        let bucket = &mut *bucket.lock();
        let mut damaged = bucket.objects[name].to_vec();
        let at = world.between(0, damaged.len() as u64 - 1) as usize;
        damaged[at] ^= 0x10;
        world.trace(format_args!("{name} is spoilt"));
        bucket.losses.add([(name.to_owned(), bucket.objects[name].clone())], world.now_ms());
        bucket.set(name, (!is_lost).then(|| damaged.into()), world.now_ms());
    }

    /// The target's path leads to another, empty disk `meanwhile`.
    pub(crate) async fn unmount(&self, meanwhile: impl Future<Output = ()>) {
        let Scene { world, bucket, .. } = self.scene;
        if bucket.lock().other_disk.is_some() {
            return;
        }
        bucket.lock().other_disk = Some(Default::default());
        meanwhile.await;
        let bucket = &mut *bucket.lock();
        bucket.incomplete_until_ms = bucket.incomplete_until_ms.max(world.now_ms() + CHECK_MAX_MS);
        let mut strays = bucket.other_disk.take().unwrap_or_default();
        strays.retain(|name, _| name.ends_with(".pack"));
        let count = strays.len();
        if count > 0 {
            bucket.losses.add(strays, world.now_ms());
        }
        // A write may have been under way, at each archiver and at its upkeep.
        if count > 3 {
            world.violate("P46: no archiver begins anew on the wrong disk", format_args!("it has {count} packs"));
        }
    }
}

fn add(count: &mut u32, step: i32) {
    *count = count.saturating_add_signed(step);
}

/// Calls `change` with 1 at the beginning, and with -1 at the end.
async fn lasting(length: Duration, change: impl Fn(i32)) {
    change(1);
    sleep(length).await;
    change(-1);
}
