//! Programs that take leases and locks.

use super::process::{Process, TIMEOUT};
use crate::world::ms;
use bytes::Bytes;
use client::{Error, HeldLock, Lease, LockRequest, PutOutcome};
use futures::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use types::{Condition, Fence};

/// Long enough to find another way to the leader.
const SAFE_TTL: Duration = Duration::from_secs(6);
const LONG_TTL: Duration = Duration::from_secs(600);

impl Process {
    /// A call of `lock` that has a limit on its wait.
    async fn lock(&self, name: &str, lease: &Lease, wait: Duration) -> Result<HeldLock, Error> {
        self.lock_as(name, lease, self.claim(Some(wait))).await
    }

    async fn lock_as(&self, name: &str, lease: &Lease, request: LockRequest) -> Result<HeldLock, Error> {
        let wait = request.wait.unwrap_or_default();
        let locking = self.coordination.lock(name, lease, request);
        let outcome = self.world.in_time(&format!("locking {name}"), TIMEOUT.max(wait) + TIMEOUT, locking).await;
        outcome.unwrap_or_else(|| Err(Error::CoordinationUnknown { message: "it was cancelled".to_owned() }))
    }

    fn claim(&self, wait: Option<Duration>) -> LockRequest {
        let client = format!("{}/{}", self.host, self.world.number());
        LockRequest { client, ends_with_lease: true, value: Bytes::new(), wait }
    }

    async fn release(&self, held: &HeldLock) {
        // It may not be released, so it has to be tried again.
        while self.call("a release", self.coordination.release(&held.name, &held.client, held.token)).await.is_none() {}
    }

    /// The leader must not end a lease before its holder counts it as lost.
    async fn compare_clocks(&self, lease: &Lease) {
        let Some(by_client) = lease.valid_until() else { return };
        let Ok(Ok(status)) = timeout(ms(500), self.coordination.lease(lease.id())).await else { return };
        let by_leader = Instant::now() + status.map_or(Duration::ZERO, |status| status.remaining);
        if by_client > by_leader {
            let what = format!("lease {} counts for {:?} longer than at the leader", lease.id(), by_client - by_leader);
            self.violated("one holder", &what);
        }
    }
}

/// Holds one lock from the beginning to the end.
pub(crate) async fn keep_a_lock(process: &Process) -> Option<()> {
    let lease = process.call("a grant", process.coordination.grant(SAFE_TTL)).await?;
    process.call("a free lock", process.lock(process.host, &lease, Duration::ZERO)).await?;
    while process.goes_on() {
        if timeout(ms(100), lease.lost()).await.is_ok() {
            process.failed("locks are kept", "its lease was lost");
            process.world.count("lost leases");
            while process.goes_on() {
                if lease.is_held() {
                    process.violated("one holder", "a lease that was reported as lost is held again");
                }
                sleep(ms(100)).await;
            }
        }
    }
    Some(())
}

/// Adds to a number: a lock, a plain or fenced read, and a fenced write. Like a process that was paused, it doesn't look at its lease
/// before it writes.
pub(crate) async fn count_under_a_lock(process: &Process) {
    while process.goes_on() {
        count_once(process).await;
        process.world.pause(0, 1000).await;
    }
}

async fn count_once(process: &Process) -> Option<()> {
    let Process { world, client, coordination, ledger, .. } = process;
    let (ttl, request) = (world.between_ms(1000, 2000), process.claim(Some(ms(3000))));
    let (lease, held) = process.call("a grant", coordination.grant_and_try_lock("counter", ttl, &request)).await?;
    let lease = Arc::new(lease);
    process.compare_clocks(&lease).await;
    let held = match held {
        Some(held) => held,
        None => process.lock_as("counter", &lease, request).await.ok()?,
    };
    ledger.counter.lock().holders.push(Arc::downgrade(&lease));
    let fence = Fence::new(held.name, held.token);
    let work = async {
        // P86 (exact fences): a plain read is enough.
        let reading = client.get_fenced("counter", Some(fence.clone()).filter(|_| world.below(3) == 0));
        let next: u64 = match process.try_call("a read under a lock", reading).await.ok()? {
            Some(found) => std::str::from_utf8(&found.value).ok()?.parse::<u64>().ok()? + 1,
            None => 1,
        };
        world.pause(0, 300).await;
        let put = client.put_fenced("counter", next.to_string(), Condition::None, Some(fence));
        let PutOutcome::Done(_) = process.try_call("a fenced put", put).await.ok()? else { return None };
        world.count("fenced updates");
        if !ledger.counter.lock().acknowledged.insert(next) {
            process.violated("fences", &format!("two holders have counted to {next}"));
        }
        Some(())
    };
    let judge = async {
        loop {
            if ledger.counter.lock().believers() > 1 {
                process.violated("one holder", "another program believes that it holds the same lock");
            }
            sleep(ms(20)).await;
        }
    };
    tokio::select! {
        biased;
        never = judge => never,
        done = work => done,
    }
}

/// P89 (keys of leases): registers under a lease, and revokes it. Then its keys must be gone, and stay gone.
pub(crate) async fn register_and_leave(process: &Process) {
    while process.goes_on() {
        register_once(process).await;
        process.world.pause(200, 1500).await;
    }
}

async fn register_once(process: &Process) -> Option<()> {
    let Process { world, client, coordination, host, .. } = process;
    let lease = process.call("a grant", coordination.grant_without_renewal(LONG_TTL)).await?;
    let keys = [0, 1].map(|number| format!("registered/{host}/{lease}/{number}"));
    let put = |key: &String| client.put_with_lease(key.clone(), "up", lease, Condition::None, None);
    process.call("a put with a lease", put(&keys[0])).await;
    let revoking = async {
        world.pause(0, 20).await;
        process.call("a revocation", coordination.revoke(lease)).await
    };
    // The second put may be on its way when the lease ends.
    let revoked = tokio::select! {
        revoked = revoking => revoked,
        never = async { (put(&keys[1]).await.is_ok(), std::future::pending().await).1 } => never,
    };
    revoked?;
    world.count("revoked leases");
    if put(&keys[0]).await.is_ok() {
        process.violated("leases", &format!("a put with lease {lease} has succeeded after its end"));
    }
    for key in keys {
        if process.call("a read", client.get(key.clone())).await?.is_some() {
            process.violated("leases", &format!("{key} is there after its lease was revoked"));
        }
    }
    Some(())
}

/// Cancels calls of `lock`, while their lease lives on. None of them may leave a claim behind.
pub(crate) async fn give_up_waiting(process: &Process) -> Option<()> {
    let Process { world, coordination, .. } = process;
    let lease = process.call("a grant", coordination.grant(LONG_TTL)).await?;
    while process.goes_on() {
        let name = format!("wanted/{}", world.below(2));
        let locking = coordination.lock(&name, &lease, process.claim(None));
        match timeout(world.between_ms(0, world.pick(&[5, 400])), locking).await {
            Ok(Ok(held)) => {
                world.pause(0, 400).await;
                process.release(&held).await;
            }
            Ok(Err(error)) => process.failed("progress", &format!("locking {name}: {error}")),
            Err(_) => world.count("cancelled waits"),
        }
        world.pause(0, 1500).await;
    }
    sleep(ms(3000)).await;
    let status = process.call("a lease's state", coordination.lease(lease.id())).await??;
    if !status.locks.is_empty() {
        process.violated("nothing left behind", &format!("calls that have ended still claim {:?}", status.locks));
    }
    Some(())
}

/// P111 (a lease with its lock): takes a lock of its own again and again, each time with a new lease, and cancels some of the calls. No
/// lease that it has dropped or never got may keep the lock.
pub(crate) async fn lock_in_one_step(process: &Process) -> Option<()> {
    let Process { world, coordination, host, .. } = process;
    let name = format!("one step/{host}");
    while process.goes_on() {
        let request = process.claim(None);
        let locking = coordination.grant_and_try_lock(&name, LONG_TTL, &request);
        match timeout(world.between_ms(0, world.pick(&[5, 200, 2000])), locking).await {
            Ok(Ok((_lease, Some(_)))) => world.count("locks in one step"),
            Ok(Ok((_lease, None))) => {}
            Ok(Err(error)) => process.failed("progress", &format!("locking {name}: {error}")),
            Err(_) => world.count("cancelled grants"),
        }
        world.pause(0, 800).await;
    }
    sleep(ms(3000)).await;
    if let Some(status) = process.call("a lock's state", coordination.lock_status(&name)).await? {
        // A revocation in the background is given up after the timeout, so an outage excuses this.
        process.failed("nothing left behind", &format!("{name} is still held with {:?}", status.lease));
    }
    Some(())
}

/// Waits for one lock, and meanwhile takes and releases others with the same lease.
pub(crate) async fn wait_with_one_lease(process: &Process) -> Option<()> {
    let Process { world, coordination, host, .. } = process;
    let lease = process.call("a grant", coordination.grant(LONG_TTL)).await?;
    let take_turns = async |name: String, wait, most_ms| {
        while process.goes_on() {
            match process.lock(&name, &lease, wait).await {
                Ok(held) => {
                    world.count("turns");
                    world.pause(0, most_ms).await;
                    process.release(&held).await;
                }
                // After an outage, a call whose outcome was unknown may hold it for a moment.
                Err(Error::Held { .. }) if !wait.is_zero() => {}
                Err(error) => process.failed("progress", &format!("locking {name}: {error}")),
            }
            world.pause(200, 1500).await;
        }
    };
    tokio::join!(take_turns("slow".to_owned(), ms(4000), 2000), take_turns(format!("own/{host}"), Duration::ZERO, 100));
    Some(())
}

pub(crate) async fn list(process: &Process) {
    while process.goes_on() {
        process.call("a list of locks", process.coordination.locks()).await;
        process.world.pause(500, 2500).await;
    }
}

/// Takes all locks at once, each with a lease and an observer, as the Python package does. They must outlast the fault.
pub(crate) async fn hold_many(process: &Process, count: u64, fault: impl Future<Output = ()>) {
    let coordination = &process.coordination;
    let take = async |number: u64| {
        let name = format!("device/{number}");
        let locking = coordination.lock_with_lease(&name, SAFE_TTL, process.claim(None));
        let (lease, _) = process.call("a free lock", locking).await?;
        let mut observer = coordination.observe(&name).await.ok()?;
        process.call("an observer", observer.next()).await?;
        process.world.count("locks in crowds");
        Some((lease, observer))
    };
    let mut held: Vec<_> =
        join_all((0..count).map(|number| Box::pin(take(number)))).await.into_iter().flatten().collect();
    let outlast = async {
        fault.await;
        sleep(SAFE_TTL).await;
    };
    let watch = async {
        while held.iter().all(|(lease, _)| lease.is_held()) {
            sleep(ms(100)).await;
        }
        process.violated("load means waiting", &format!("some of {count} locks were lost"));
    };
    tokio::select! {
        () = outlast => {}
        () = watch => return,
    }
    held.extend(take(count).await);
    // All observers are still at work, and no revocation is lost.
    let mut observers = Vec::from_iter(held.into_iter().map(|(_, observer)| observer));
    let freed = join_all(observers.iter_mut().map(|observer| process.call("an observer", observer.next())));
    if !timeout(SAFE_TTL / 2, freed).await.is_ok_and(|freed| freed.iter().all(|holder| holder == &Some(None))) {
        process.violated("load means waiting", "locks whose leases were dropped are not seen to be free");
    }
}
