//! What a watch knows about its partitions. A client may have thousands of watches, so this is kept small.

use super::cursor::LogPosition;
use super::initial_values::InitialPages;
use std::time::Duration;
use tokio::time::Instant;
use types::{BootId, Configuration, NodeId, PartitionId, Seq};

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
    pub(super) was_fed: bool,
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
    pub(super) since: Instant,
    /// P77 (shared watch streams): the stream's positions count for it.
    pub(super) is_live: bool,
}

impl Partition {
    /// Where to subscribe.
    pub(super) fn primary_in(&self, Configuration { replicas, .. }: &Configuration) -> Option<NodeId> {
        replicas.iter().cycle().nth(self.skipped_replicas.into()).copied()
    }

    /// A node is not the primary, and has no newer view. If that lasts, the cluster may have been put back to an earlier epoch, whose
    /// views the client ignores. So the other replicas are tried in turn.
    pub(super) fn note_wrong_node(&mut self) {
        self.skipped_replicas = self.skipped_replicas.wrapping_add(u8::from(self.failures >= PATIENT_FAILURES));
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

    /// Those that are subscribed through this connection.
    pub(super) fn at(&mut self, connection: u64) -> impl Iterator<Item = (PartitionId, &mut Partition)> {
        let all = (self.first..).map(PartitionId).zip(&mut self.all);
        all.filter(move |(_, partition)| partition.subscription.is_some_and(|it| it.connection == connection))
    }
}
