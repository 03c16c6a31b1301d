//! What a watch knows about its partitions. A client may have thousands of watches, so this is kept small.

use super::cursor::LogPosition;
use super::initial_values::{InitialPages, StartPosition};
use std::time::Duration;
use tokio::time::Instant;
use types::{BootId, Configuration, NodeId, PartitionId, Seq};
use wire::v1;

/// The pauses before a partition is subscribed again.
const PAUSE_MIN: Duration = Duration::from_millis(5);
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(250);
/// So many failures in a row take about a second.
const PATIENT_FAILURES: u8 = 8;

#[derive(Debug, Default)]
pub(super) struct Partition {
    /// All changes up to this one were handled. `None` until the partition is started.
    pub(super) cursor: Option<Seq>,
    /// That of the primary that has given out the cursor.
    pub(super) boot: BootId,
    pub(super) doubt: Doubt,
    pub(super) initial_pages: InitialPages,
    pub(super) subscription: Option<Subscription>,
    pub(super) was_started: bool,
    /// A node has accepted one of its subscriptions.
    pub(super) was_accepted: bool,
    /// How many subscriptions have ended since the partition has reported something.
    pub(super) failures: u8,
    /// How many replicas to skip in the search for the primary.
    pub(super) skipped_replicas: u8,
}

/// P84 (cursors know their history): a node has refused the cursor. But so would a primary that was replaced and doesn't know it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Doubt {
    #[default]
    None,
    /// A confirmed read of the partition's position is under way.
    Asked,
    /// The primary with this boot ID has answered it, so its next refusal is final.
    Confirmed(BootId),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Subscription {
    pub(super) node: NodeId,
    /// The connection's number.
    pub(super) connection: u64,
    pub(super) number: u64,
    /// P77 (shared watch streams): the stream's positions count for it.
    pub(super) is_live: bool,
}

impl Subscription {
    pub(super) fn is_live_at(self, connection: u64) -> bool {
        self.is_live && self.connection == connection
    }
}

/// How a part from a node relates to the partition's cursor.
pub(super) enum Fit {
    Next,
    OfEndedSubscription,
    GapOrRepetition,
}

impl Partition {
    /// Sets the cursor. Returns it, unless initial values are ahead of it.
    pub(super) fn start(&mut self, StartPosition { after, pages }: StartPosition) -> Option<LogPosition> {
        self.cursor = Some(after.seq);
        self.boot = after.boot;
        self.initial_pages = pages;
        self.was_started = true;
        self.initial_pages.is_empty().then_some(after)
    }

    /// The partition has to start again.
    pub(super) fn forget_cursor(&mut self) {
        *self = Partition { was_started: self.was_started, was_accepted: true, ..Partition::default() };
    }

    pub(super) fn is_live(&self) -> bool {
        self.subscription.is_some_and(|subscription| subscription.is_live)
    }

    pub(super) fn fit_of(&self, connection: u64, part: &v1::WatchPart) -> Fit {
        let (Some(Seq(cursor)), Some(subscription)) = (self.cursor, self.subscription) else {
            return Fit::OfEndedSubscription;
        };
        if subscription.connection != connection || subscription.number != part.subscription {
            return Fit::OfEndedSubscription;
        }
        // The stream's positions may have moved the cursor of a live subscription.
        let begins_in_time = part.after == cursor || (subscription.is_live && part.after < cursor);
        if begins_in_time && part.through >= cursor { Fit::Next } else { Fit::GapOrRepetition }
    }

    /// Notes what the [next](Fit::Next) part says about the subscription. The cursor stays.
    pub(super) fn accept(&mut self, part: &v1::WatchPart) {
        self.was_accepted = true;
        if let Some(subscription) = &mut self.subscription {
            subscription.is_live = part.live;
        }
        if part.end.is_some() {
            return;
        }
        self.failures = 0;
        if BootId(part.boot) != BootId::UNKNOWN {
            self.boot = BootId(part.boot);
        }
        if let Doubt::Confirmed(_) = self.doubt {
            self.doubt = Doubt::None;
        }
    }

    /// Where to subscribe.
    pub(super) fn primary_in(&self, Configuration { replicas, .. }: &Configuration) -> Option<NodeId> {
        replicas.iter().cycle().nth(self.skipped_replicas.into()).copied()
    }

    /// A node is not the primary, and has no newer view. If that lasts, the cluster may have been put back to an earlier epoch, whose
    /// views the client ignores. So the other replicas are tried in turn.
    pub(super) fn note_wrong_node(&mut self) {
        if self.failures >= PATIENT_FAILURES {
            self.skipped_replicas = self.skipped_replicas.wrapping_add(1);
        }
    }

    /// Ends the subscription. Returns when to subscribe again.
    pub(super) fn unsubscribe(&mut self) -> Instant {
        let pause = PAUSE_MIN.saturating_mul(1 << self.failures.min(8)).min(PAUSE_MAX);
        (self.subscription, self.failures) = (None, self.failures.saturating_add(1));
        Instant::now() + pause
    }

    /// Moves the cursor. Returns it, unless initial values are ahead of it.
    pub(super) fn advance(&mut self, through: Seq) -> Option<LogPosition> {
        self.cursor = Some(through);
        self.initial_pages.reported_through(through);
        self.position().filter(|_| self.initial_pages.is_empty())
    }

    pub(super) fn position(&self) -> Option<LogPosition> {
        Some(LogPosition { seq: self.cursor?, boot: self.boot })
    }
}

/// Those with consecutive IDs: one, or all.
#[derive(Debug)]
pub(super) struct Partitions {
    first: u32,
    all: Vec<Partition>,
}

impl Partitions {
    pub(super) fn new(ids: &[PartitionId], cursor_of: impl Fn(PartitionId) -> Option<LogPosition>) -> Partitions {
        let partition = |cursor: Option<LogPosition>| Partition {
            cursor: cursor.map(|it| it.seq),
            boot: cursor.unwrap_or_default().boot,
            was_started: cursor.is_some(),
            ..Partition::default()
        };
        Partitions {
            first: ids.first().map_or(0, |id| id.0),
            all: ids.iter().map(|id| partition(cursor_of(*id))).collect(),
        }
    }

    pub(super) fn get_mut(&mut self, id: PartitionId) -> Option<&mut Partition> {
        self.all.get_mut(id.0.checked_sub(self.first)? as usize)
    }

    pub(super) fn subscription(&self, id: PartitionId) -> Option<Subscription> {
        self.all.get(id.0.checked_sub(self.first)? as usize)?.subscription
    }

    pub(super) fn is_live(&self, id: PartitionId) -> bool {
        self.subscription(id).is_some_and(|subscription| subscription.is_live)
    }

    /// Those that are subscribed through this connection.
    pub(super) fn at(&mut self, connection: u64) -> impl Iterator<Item = (PartitionId, &mut Partition)> {
        let all = (self.first..).map(PartitionId).zip(&mut self.all);
        all.filter(move |(_, partition)| partition.subscription.is_some_and(|it| it.connection == connection))
    }
}
