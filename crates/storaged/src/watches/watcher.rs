//! One watch of a client at this node: which keys it wants, and how much it may be sent.

use super::outbox::Outbox;
use bytes::Bytes;
use dispatcher::memory::{Held, WATCHES};
use metrics::gauge;
use replcore::{ChangedKey, FeedError};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use types::{BootId, ErrorCode, PartitionCount, PartitionId, Seq};
use wire::requests::check_key;
use wire::v1::watch_part::End;
use wire::watches::{WINDOW_BYTES, window_bytes};
use wire::{Malformed, v1};

/// The memory of a watch without its filter, and that of each subscription.
const WATCH_BYTES: usize = 640;
const SUBSCRIPTION_BYTES: usize = 24;

/// Which keys are watched.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Filter {
    Key(Bytes),
    Prefix { prefix: Bytes, suffix: Bytes },
}

impl Filter {
    /// The bytes are copied, because a slice would keep the whole message in memory for as long as the client watches.
    pub(super) fn of(request: &v1::WatchRequest) -> Result<Filter, Malformed> {
        let copy = |names: &Bytes| Bytes::copy_from_slice(names);
        Ok(match &request.filter {
            Some(v1::watch_request::Filter::Key(key)) => check_key(key).map(|()| Filter::Key(copy(key)))?,
            Some(v1::watch_request::Filter::Prefix(prefix)) => {
                request.suffix.first().map_or(Ok(()), |_| check_key(&request.suffix))?;
                Filter::Prefix { prefix: copy(prefix), suffix: copy(&request.suffix) }
            }
            None => Filter::Prefix { prefix: Bytes::new(), suffix: Bytes::new() },
        })
    }

    /// The key or the prefix.
    pub(super) fn names(&self) -> &Bytes {
        let (Filter::Key(names) | Filter::Prefix { prefix: names, .. }) = self;
        names
    }

    pub(super) fn wants(&self, key: &[u8]) -> bool {
        match self {
            Filter::Key(watched) => key == watched,
            _ if types::namespaces::is_secret(key) => false,
            Filter::Prefix { prefix, suffix } => key.starts_with(prefix) && key.ends_with(suffix),
        }
    }

    /// How many partitions can have its keys.
    pub(super) fn partitions(&self, count: PartitionCount) -> usize {
        let is_one = matches!(self, Filter::Key(_)) || count.tag_of_prefix(self.names()).is_some();
        if is_one { 1 } else { count.get() as usize }
    }
}

/// A watch's interest in one partition.
#[derive(Clone, Copy, Debug)]
pub struct Subscription {
    /// Chosen by the client; the parts carry it too.
    pub(super) number: u64,
    pub partition: PartitionId,
    /// The client has every change through here.
    pub(super) after: Seq,
    /// From the client, the boot ID that came with `after`. To the client, that of this primary.
    pub(super) boot: BootId,
}

#[derive(Debug)]
pub struct Watcher {
    /// Unique in the process. The only watch of a stream has the ID of its outbox.
    pub(super) id: u64,
    /// Chosen by the client. 0 unless the stream is shared.
    number: u64,
    pub(super) filter: Filter,
    pub(super) outbox: Arc<Outbox>,
    /// On a shared stream: the bytes that were sent, and that the client has not handled.
    in_flight: AtomicUsize,
    _memory: Held,
}

/// For watchers and outboxes.
pub(super) fn new_id() -> u64 {
    static LAST: AtomicU64 = AtomicU64::new(0);
    LAST.fetch_add(1, Relaxed) + 1
}

impl Watcher {
    /// For about so many subscriptions. `None` if the node has no memory for another watch.
    pub(super) fn new(number: u64, filter: Filter, outbox: Arc<Outbox>, subscriptions: usize) -> Option<Watcher> {
        let suffix_bytes = if let Filter::Prefix { suffix, .. } = &filter { suffix.len() } else { 0 };
        let bytes = WATCH_BYTES + filter.names().len() + suffix_bytes + subscriptions * SUBSCRIPTION_BYTES;
        // Backups have streams of their own. They must find room after a failover, whatever programs have opened.
        let reserve = if outbox.is_shared { WATCHES.used() / 32 } else { 0 };
        let _memory = (bytes + reserve <= WATCHES.free()).then(|| WATCHES.take(bytes))?;
        let id = if outbox.is_shared { new_id() } else { outbox.id };
        gauge!("storaged_watches").increment(1);
        Some(Watcher { id, number, filter, outbox, in_flight: AtomicUsize::new(0), _memory })
    }

    /// Sends the changes that follow `subscription.after`. Returns false if the watch or its stream can take no more now.
    #[must_use]
    pub(super) fn tell(
        &self,
        subscription: Subscription,
        changes: &[&ChangedKey],
        through: Seq,
        is_live: bool,
    ) -> bool {
        if self.in_flight.load(Relaxed) >= WINDOW_BYTES {
            return false;
        }
        let (changes, live) = (changes.iter().copied().map(to_wire).collect(), is_live && self.outbox.is_shared);
        let part = v1::WatchPart { through: through.0, changes, live, ..self.empty_part(subscription) };
        let bytes = if self.outbox.is_shared { window_bytes(&part) } else { 0 };
        self.outbox.offer(part, Some(self.id), || {
            self.in_flight.fetch_add(bytes, Relaxed);
        })
    }

    /// Returns whether [`Watcher::tell`] may have failed for lack of this.
    #[must_use]
    pub(super) fn handled(&self, bytes: usize) -> bool {
        let (Ok(before) | Err(before)) =
            self.in_flight.fetch_update(Relaxed, Relaxed, |now| Some(now.saturating_sub(bytes)));
        before >= WINDOW_BYTES
    }

    /// Tells how far a subscription has come that is live no longer.
    pub(super) fn tell_last_position(&self, subscription: Subscription, through: Seq) {
        self.outbox.push(v1::WatchPart { through: through.0, ..self.empty_part(subscription) });
    }

    /// Ends a subscription, because its replica can't go on feeding it.
    pub(super) fn end(&self, subscription: Subscription, why: FeedError) {
        self.end_with(subscription, end_of(subscription.partition, why));
    }

    pub(super) fn refuse(&self, subscription: Subscription, code: ErrorCode, why: &str) {
        self.end_with(
            Subscription { boot: BootId::UNKNOWN, ..subscription },
            refusal(subscription.partition, code, why),
        );
    }

    fn end_with(&self, subscription: Subscription, end: End) {
        self.outbox.push(v1::WatchPart { end: Some(end), ..self.empty_part(subscription) });
    }

    fn empty_part(&self, Subscription { number, partition, after, boot }: Subscription) -> v1::WatchPart {
        let (watch, subscription, partition) = (self.number, number, partition.0);
        v1::WatchPart {
            watch,
            subscription,
            partition,
            after: after.0,
            through: after.0,
            boot: boot.0,
            ..Default::default()
        }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        gauge!("storaged_watches").decrement(1);
    }
}

pub(super) fn end_of(partition: PartitionId, why: FeedError) -> End {
    match why {
        FeedError::Compacted(oldest) => End::Compacted(oldest.0),
        FeedError::Diverged(boot) => End::Diverged(boot.0),
        FeedError::Refused(code) => {
            refusal(partition, code, "this node does not serve the partition; watch at its primary")
        }
        FeedError::Beyond(end) => {
            let why = format!("the log ends at {end}, before the cursor; is the cursor of another cluster?");
            refusal(partition, ErrorCode::Invalid, &why)
        }
    }
}

fn refusal(partition: PartitionId, code: ErrorCode, why: &str) -> End {
    End::Error(wire::convert::error(code, format!("{partition}: {why}")))
}

fn to_wire(change: &ChangedKey) -> v1::WatchedChange {
    let (ttl_ms, lease) = wire::lifetimes::lifetime_to_wire(change.lifetime);
    v1::WatchedChange {
        key: change.key.clone(),
        version: change.seq.0,
        value: change.value.clone(),
        ttl_ms,
        lease,
        expired: change.expired,
        expires_at_ms: change.expires_at_ms.unwrap_or_default(),
    }
}
