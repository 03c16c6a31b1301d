//! A watch's position in one partition, and the parts that tell the client about it.
//!
//! ```text
//! new ──► behind ──reaches the end of the log──► live
//!          ▲  │                                   │
//!     room │  └──────────► paused ◄───no room─────┘
//!          └─────────────────┘
//! ```
//!
//! Invariants: each part begins where the one before it ended; a part holds the changes of whole entries; a subscription ends
//! with a reason, unless the client has cancelled or replaced it.

use super::log_reader::LogReader;
use super::watch::Watch;
use replcore::{ChangedKey, ChangesError, Replica};
use types::{BootId, ErrorCode, PartitionId, Seq};
use wire::v1;
use wire::v1::watch_part::End;

/// A subscription as the client asks for it.
#[derive(Clone, Copy, Debug)]
pub struct NewSubscription {
    number: u64,
    pub partition: PartitionId,
    /// The client has every change through here.
    after: Seq,
    /// The boot ID that came with `after`.
    pub(super) boot: BootId,
}

impl NewSubscription {
    pub(super) fn from_wire(v1::Subscription { number, partition, after, boot }: v1::Subscription) -> NewSubscription {
        NewSubscription { number, partition: PartitionId(partition), after: Seq(after), boot: BootId(boot) }
    }

    pub(super) fn begin(self) -> Subscription {
        Subscription { partition: self.partition, number: self.number, sent: self.after, state: State::Behind }
    }
}

#[derive(Debug)]
pub(super) struct Subscription {
    pub(super) partition: PartitionId,
    /// Chosen by the client; the parts carry it too.
    number: u64,
    /// Where its last part has ended.
    pub(super) sent: Seq,
    pub(super) state: State,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum State {
    /// The log is read for it alone.
    Behind,
    /// It gets changes as they are committed, and the stream's positions count for it.
    Live,
    /// Its watch or its stream can take no more.
    Paused,
}

impl Subscription {
    /// Sends the next piece of the log, even if that has no changes: so the client learns that the subscription has begun. The
    /// client has got its position with the `claimed` boot ID.
    pub(super) fn catch_up(
        &mut self,
        watch: &Watch,
        replica: &Replica,
        reader: LogReader<'_>,
        claimed: BootId,
    ) -> Result<(), ChangesError> {
        let piece = reader.read(replica, self.sent, &watch.filter.range())?;
        // P84 (cursors know their history).
        if !reader.offset.continues(replica, self.sent, claimed) {
            return Err(ChangesError::Diverged(replica.boot()));
        }
        let is_live = reader.offset.serves_through(replica) == Some(piece.through);
        let changes = piece.changes.iter().filter(|change| watch.filter.wants(&change.key)).map(to_wire).collect();
        let part = v1::WatchPart { changes, live: is_live, boot: replica.boot().0, ..self.part(watch, piece.through) };
        if watch.offer(part) {
            self.sent = piece.through;
            self.state = if is_live { State::Live } else { State::Behind };
        } else {
            self.state = State::Paused;
        }
        Ok(())
    }

    /// Sends new changes to a live subscription. Returns false if there is no room for them.
    #[must_use]
    pub(super) fn offer_changes(&mut self, watch: &Watch, changes: &[&ChangedKey], through: Seq) -> bool {
        let changes = changes.iter().copied().map(to_wire).collect();
        let is_taken = watch.offer(v1::WatchPart { changes, live: true, ..self.part(watch, through) });
        if is_taken {
            self.sent = through;
        }
        is_taken
    }

    /// P77 (shared watch streams): tells the client how far a live subscription has come, and that the stream's next positions
    /// don't count for it.
    pub(super) fn pause(&mut self, watch: &Watch, through: Seq) {
        watch.outbox.push(self.part(watch, through));
        self.sent = through;
        self.state = State::Paused;
    }

    /// Tells the client that the subscription is over.
    pub(super) fn end(&self, watch: &Watch, end: End) {
        watch.outbox.push(v1::WatchPart { end: Some(end), ..self.part(watch, self.sent) });
    }

    /// The next part, without changes.
    fn part(&self, watch: &Watch, through: Seq) -> v1::WatchPart {
        v1::WatchPart {
            watch: watch.number,
            subscription: self.number,
            partition: self.partition.0,
            after: self.sent.0,
            through: through.0,
            ..Default::default()
        }
    }
}

/// Why a replica has no more changes to show, in the client's terms.
pub(super) fn end_of(partition: PartitionId, why: ChangesError) -> End {
    match why {
        ChangesError::Compacted(oldest) => End::Compacted(oldest.0),
        ChangesError::Diverged(boot) => End::Diverged(boot.0),
        ChangesError::Refused(code) => {
            refusal(partition, code, "this node does not serve the partition; watch at its primary")
        }
        ChangesError::Beyond(end) => {
            let why = format!("the log ends at {end}, before the cursor; is the cursor of another cluster?");
            refusal(partition, ErrorCode::Invalid, &why)
        }
    }
}

pub(super) fn refusal(partition: PartitionId, code: ErrorCode, why: &str) -> End {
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
