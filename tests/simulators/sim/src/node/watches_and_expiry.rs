//! Sends changes to watchers, and deletes keys whose TTL is over.

use super::Node;
use crate::context::Context;
use crate::event_queue::{MS, Micros, WALL_CLOCK_MS};
use crate::events::{NodeInput, ProcessEvent, Subscription, WorldEvent};
use crate::network::Endpoint;
use bytes::Bytes;
use replcore::ChangesError;
use types::{Expiry, KeyRange, Lifetime, PartitionId, Seq};

/// When to propose the deletion of an expired key again.
const AGAIN: Micros = 50 * MS;

impl Node {
    /// Replaces the watcher's previous subscription for this partition.
    pub(super) fn watch(&mut self, subscription: Subscription) {
        let Some(process) = &mut self.process else { return };
        process.watchers.insert((subscription.partition, subscription.watcher), subscription);
    }

    /// Sends newly committed changes to the watchers of a partition.
    pub(super) fn feed(&mut self, ctx: &mut Context, partition: PartitionId) {
        let here = Endpoint::Node(self.machine);
        let Some(process) = &mut self.process else { return };
        let Some(replica) = process.replicas.get(partition.0 as usize) else { return };
        process.watchers.retain(|(of, watcher), told| {
            if *of != partition {
                return true;
            }
            loop {
                let bytes_max = [1, 60, 1000][ctx.random.index(3)];
                let fed = replica.committed_after(told.after, &KeyRange::default(), bytes_max).and_then(|fed| {
                    // P84 (cursors know their history): a watcher that is refused in vain never reaches the end.
                    let fits = replica.continues(told.after, told.boot);
                    fits.then(|| (fed, replica.boot())).ok_or(ChangesError::Diverged(replica.boot()))
                });
                let (after, number) = (told.after, told.number);
                let through = fed.as_ref().ok().map(|(fed, _)| fed.through);
                if through == Some(after) {
                    return true;
                }
                ctx.send(here, Endpoint::Clients, WorldEvent::Fed { watcher: *watcher, partition, number, after, fed });
                match through {
                    Some(through) => (told.after, told.boot) = (through, replica.boot()),
                    None => return false,
                }
            }
        });
    }

    /// The versions whose timers run.
    pub(crate) fn timers(&self) -> impl Iterator<Item = (PartitionId, &Bytes, Seq)> {
        let timers = self.process.iter().flat_map(|process| &process.timers);
        timers.map(|((partition, key), expiry)| (*partition, key, expiry.version))
    }

    pub(super) fn key_expires(&mut self, ctx: &mut Context, partition: PartitionId, key: Bytes, expiry: Expiry) {
        let Some(process) = &mut self.process else { return };
        let Expiry { version, lifetime } = expiry;
        let after = match lifetime {
            Lifetime::Milliseconds(ttl_ms) => ttl_ms * MS,
            Lifetime::Until(time_ms) => (time_ms.saturating_sub(WALL_CLOCK_MS) * MS).saturating_sub(ctx.now),
            // In the simulator, a lease ID is the time when the lease ends.
            Lifetime::Lease(lease) => (lease.0 * MS).saturating_sub(ctx.now),
        };
        // Timers are often late, so that requests meet expired keys.
        let after = after + ctx.random.below(3 * AGAIN);
        if process.timers.get(&(partition, key.clone())).is_none_or(|known| known.version < version) {
            process.timers.insert((partition, key.clone()), expiry);
            let input = NodeInput::KeyExpired { partition, key, version };
            ctx.process(after, self.machine, process.start, ProcessEvent::Input(input));
        }
    }

    /// Whether this version of the key is due. As long as it has a timer, it is examined again.
    pub(super) fn key_expired(&mut self, ctx: &mut Context, partition: PartitionId, key: &Bytes, version: Seq) -> bool {
        let Some(process) = &self.process else { return false };
        let timer = process.timers.get(&(partition, key.clone())).filter(|timer| timer.version == version);
        let Some(Expiry { lifetime, .. }) = timer.copied() else { return false };
        let input = NodeInput::KeyExpired { partition, key: key.clone(), version };
        ctx.process(AGAIN, self.machine, process.start, ProcessEvent::Input(input));
        !matches!(lifetime, Lifetime::Until(end_ms) if end_ms >= self.time(ctx).earliest_ms)
    }

    pub(super) fn expiry_over(&mut self, ctx: &mut Context, partition: PartitionId, keys: Vec<(Bytes, Seq)>) {
        let Some(process) = &mut self.process else { return };
        for (key, version) in keys {
            let place = (partition, key);
            if process.timers.get(&place).is_some_and(|timer| timer.version == version) {
                process.timers.remove(&place);
                ctx.counts.expired += 1;
            }
        }
    }
}
