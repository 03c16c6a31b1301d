//! Kills a process right before or right after a certain output.
//!
//! Random crashes only hit a node between two events. A trap kills it between two outputs of the same event. It names
//! the output (a kind of record or message), the role of the replica, and whether the output is still made.

use replcore::{Effect, PersistRecord, RoleSummary};
use std::collections::BTreeMap;
use std::fmt;

/// Something that leaves a replica. The text is the kind of record or message.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Output {
    /// It writes a record.
    Writes(&'static str),
    /// It sends a message to another replica.
    Sends(&'static str),
    /// It sends a message to another partition, as a step of a transaction.
    Tells(&'static str),
}

/// The role of the replica after the event that caused the output.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum RoleName {
    /// No view includes the node.
    None,
    /// Damaged.
    OutOfService,
    /// A follower or learner.
    Follower,
    /// Takes over, until its first own entry.
    TakingOver,
    /// Waits until its first entry is committed.
    Starting,
    Serving,
}

/// When the process dies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Moment {
    /// Neither this output nor a later one is made.
    Before,
    /// This output is made, and no later one. A record is on disk.
    After,
}

/// Where a process can be killed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct CrashPoint {
    pub output: Output,
    pub role: RoleName,
    pub moment: Moment,
}

impl fmt::Display for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Output::Writes(kind) => write!(f, "writes {kind}"),
            Output::Sends(kind) => write!(f, "sends {kind}"),
            Output::Tells(kind) => write!(f, "tells {kind}"),
        }
    }
}

impl Output {
    pub(crate) fn of(effect: &Effect) -> Option<Output> {
        match effect {
            Effect::Persist { record, .. } => Some(Output::Writes(match record {
                PersistRecord::Meta(_) => "meta",
                PersistRecord::Reset(_) => "reset",
                PersistRecord::Promise(_) => "promise",
                PersistRecord::Append { .. } => "append",
            })),
            Effect::Send { message, .. } => Some(Output::Sends(message.body.name())),
            Effect::SendToPartition { message, .. } => Some(Output::Tells(message.body.name())),
            _ => None,
        }
    }
}

impl From<RoleSummary> for RoleName {
    fn from(role: RoleSummary) -> RoleName {
        match role {
            RoleSummary::None => RoleName::None,
            RoleSummary::OutOfService => RoleName::OutOfService,
            RoleSummary::Follower => RoleName::Follower,
            RoleSummary::TakingOver(_) => RoleName::TakingOver,
            RoleSummary::Starting(_) => RoleName::Starting,
            RoleSummary::Serving(_) => RoleName::Serving,
        }
    }
}

/// Kills a process at one point, and remembers which outputs there were.
#[derive(Debug, Default)]
pub(crate) struct CrashTrap {
    point: Option<CrashPoint>,
    /// How often the process may pass the point before it is killed.
    pass: u64,
    triggered: bool,
    /// How often each output was made, by role.
    pub(crate) outputs: BTreeMap<(Output, RoleName), u64>,
}

impl CrashTrap {
    pub(crate) fn new(point: CrashPoint, pass: u64) -> CrashTrap {
        CrashTrap { point: Some(point), pass, ..CrashTrap::default() }
    }

    pub(crate) fn has_triggered(&self) -> bool {
        self.triggered
    }

    /// Whether the process must die at this output, and when.
    pub(crate) fn triggers(&mut self, output: Output, role: RoleName) -> Option<Moment> {
        *self.outputs.entry((output, role)).or_default() += 1;
        let point = self.point.filter(|point| (point.output, point.role) == (output, role) && !self.triggered)?;
        if self.pass > 0 {
            self.pass -= 1;
            return None;
        }
        self.triggered = true;
        Some(point.moment)
    }
}
