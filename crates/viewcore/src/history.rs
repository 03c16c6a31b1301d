//! What has happened to the cluster: one line for each change of the view, and one for a series of similar changes.
//!
//! Each viewleader derives the history from the views that it sees. So a new leader has it too, but a restarted viewleader starts with
//! an empty history. The leader also learns from heartbeats which partitions are served, and so knows how long a takeover lasted.

use crate::heartbeats::Heartbeat;
use crate::words::{list, number, partitions};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;
use types::{Configuration, Duty, Epoch, NodeId, NodeInfo, PartitionId, Term, View};

/// The most entries that are kept.
const ENTRIES_MAX: usize = 50;
/// Similar changes belong together if there is less time between them.
const SERIES_PAUSE_MS: u64 = 30_000;
/// The most nodes that an entry names.
const NAMED_MAX: usize = 5;

/// One line of the history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The epochs of the first and the last view.
    pub first: Epoch,
    pub last: Epoch,
    /// When these views were seen.
    pub began_ms: u64,
    pub ended_ms: u64,
    pub what: What,
}

/// What a change was about. If it was about several things, the most important one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum What {
    /// The first partition map.
    Placed {
        partitions: usize,
        on: BTreeSet<NodeId>,
    },
    Died {
        nodes: BTreeSet<NodeId>,
        /// Partitions that got another primary, and these primaries.
        taken_over: usize,
        by: BTreeSet<NodeId>,
        /// Partitions that have lost their majority.
        lost: usize,
        /// How long until all of `taken_over` were served again; `None` if that is not known, or not yet.
        served_after_ms: Option<u64>,
    },
    Joined(BTreeSet<NodeId>),
    /// Nodes that were dead, or that restarted before they were declared dead.
    Returned(BTreeSet<NodeId>),
    /// Nodes that were deleted from the view.
    Left(BTreeSet<NodeId>),
    /// An operator has given nodes another duty.
    Ordered {
        nodes: BTreeSet<NodeId>,
        duty: Duty,
    },
    /// Replicas got other nodes.
    Moved {
        replicas: usize,
        to: BTreeSet<NodeId>,
    },
    /// Partitions got another primary so that each node leads its share.
    Balanced {
        partitions: usize,
    },
    /// Settings, weights or addresses.
    Settings,
}

/// A takeover that is not complete yet.
#[derive(Clone, Debug)]
struct Takeover {
    since_ms: u64,
    partitions: BTreeSet<PartitionId>,
    /// When the last partition so far was served again.
    served_ms: u64,
}

/// The history that one viewleader knows. Times are milliseconds of one clock.
#[derive(Clone, Debug, Default)]
pub struct History {
    view: Option<Arc<View>>,
    /// The newest first.
    entries: VecDeque<Entry>,
    leads: bool,
    /// Partitions whose primary has not reported that it serves in the present term.
    awaited: BTreeMap<PartitionId, Term>,
    takeover: Option<Takeover>,
}

impl History {
    /// The newest first.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter()
    }

    /// This member leads from now on, and all primaries will report to it.
    pub fn begin_leading(&mut self) {
        self.leads = true;
        self.takeover = None;
        let view = self.view.clone();
        self.awaited = view.iter().flat_map(|view| configurations(view)).map(|(id, now)| (id, now.term)).collect();
    }

    pub fn end_leading(&mut self) {
        (self.leads, self.takeover) = (false, None);
        self.awaited.clear();
    }

    /// Records the newest view. It may be several epochs newer than the one before.
    pub fn observe(&mut self, now_ms: u64, view: &Arc<View>) {
        let before = self.view.replace(view.clone());
        let Some(before) = before.filter(|before| before.epoch < view.epoch) else { return };
        let changed: Vec<Change<'_>> = changes(&before, view);
        if self.leads {
            self.awaited.extend(changed.iter().map(|change| (change.partition, change.now.term)));
        }
        let what = describe(&before, view, &changed);
        if what.is_trouble() {
            let taken_over = changed.iter().filter(|change| change.has_new_primary()).map(|change| change.partition);
            let partitions = taken_over.collect();
            self.takeover = self.leads.then_some(Takeover { since_ms: now_ms, partitions, served_ms: now_ms });
        }
        self.add(Entry { first: before.epoch.next(), last: view.epoch, began_ms: now_ms, ended_ms: now_ms, what });
    }

    fn add(&mut self, entry: Entry) {
        if let Some(newest) = self.entries.front_mut()
            && entry.began_ms.saturating_sub(newest.ended_ms) < SERIES_PAUSE_MS
            && newest.what.absorb(&entry.what)
        {
            (newest.last, newest.ended_ms) = (entry.last, entry.ended_ms);
            return;
        }
        self.entries.push_front(entry);
        self.entries.truncate(ENTRIES_MAX);
    }

    /// Records which partitions a heartbeat reports as served, to measure how long a takeover lasts.
    pub fn heard(&mut self, now_ms: u64, heartbeat: &Heartbeat) {
        for serving in &heartbeat.serving {
            if self.awaited.get(&serving.partition).is_some_and(|term| *term <= serving.term) {
                self.awaited.remove(&serving.partition);
                if let Some(takeover) = &mut self.takeover
                    && takeover.partitions.remove(&serving.partition)
                {
                    let served_ms = now_ms.saturating_sub(heartbeat.served_for_ms);
                    takeover.served_ms = takeover.served_ms.max(served_ms);
                }
            }
        }
        if let Some(takeover) = self.takeover.take_if(|takeover| takeover.partitions.is_empty()) {
            let died = self.entries.iter_mut().find_map(|entry| match &mut entry.what {
                What::Died { served_after_ms, .. } => Some(served_after_ms),
                _ => None,
            });
            if let Some(served_after_ms) = died {
                *served_after_ms = Some(takeover.served_ms.saturating_sub(takeover.since_ms));
            }
        }
    }
}

fn configurations(view: &View) -> impl Iterator<Item = (PartitionId, &Arc<Configuration>)> {
    view.partition_count.ids().zip(&view.configurations)
}

/// A partition whose configuration has changed.
struct Change<'a> {
    partition: PartitionId,
    before: &'a Configuration,
    now: &'a Configuration,
}

impl Change<'_> {
    fn has_new_primary(&self) -> bool {
        self.before.primary() != self.now.primary()
    }

    fn new_members(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.now.replicas.iter().copied().filter(|node| !self.before.replicas.contains(node))
    }

    fn has_other_members(&self) -> bool {
        let others = |configuration: &Configuration| (configuration.learner, configuration.prior.is_empty());
        self.new_members().next().is_some()
            || self.before.replicas.len() != self.now.replicas.len()
            || others(self.before) != others(self.now)
    }
}

fn changes<'a>(before: &'a View, now: &'a View) -> Vec<Change<'a>> {
    let changed = now.changes_since(before);
    changed
        .filter_map(|change| Some(Change { partition: change.partition, before: change.before?, now: change.now }))
        .collect()
}

/// The most important thing that changed.
fn describe(before: &View, now: &View, changed: &[Change<'_>]) -> What {
    if !before.has_map() && now.has_map() {
        let on = now.configurations.iter().flat_map(|configuration| configuration.replicas.iter().copied()).collect();
        return What::Placed { partitions: now.configurations.len(), on };
    }
    // Selects nodes by comparing their entries in the old and the new view.
    let nodes = |is_so: &dyn Fn(Option<&NodeInfo>, &NodeInfo) -> bool| -> BTreeSet<NodeId> {
        now.nodes.values().filter(|info| is_so(before.nodes.get(&info.id), info)).map(|info| info.id).collect()
    };
    let died = nodes(&|before, now| !now.alive && before.is_some_and(|before| before.alive));
    if !died.is_empty() {
        let taken_over: Vec<&Change<'_>> = changed.iter().filter(|change| change.has_new_primary()).collect();
        return What::Died {
            taken_over: taken_over.len(),
            by: taken_over.iter().filter_map(|change| change.now.primary()).collect(),
            lost: without_majority(now).saturating_sub(without_majority(before)),
            nodes: died,
            served_after_ms: None,
        };
    }
    let joined = nodes(&|before, _| before.is_none());
    if !joined.is_empty() {
        return What::Joined(joined);
    }
    let returned = nodes(&|before, now| {
        now.alive && before.is_some_and(|before| !before.alive || before.incarnation != now.incarnation)
    });
    if !returned.is_empty() {
        return What::Returned(returned);
    }
    let left: BTreeSet<NodeId> = before.nodes.keys().filter(|node| !now.nodes.contains_key(node)).copied().collect();
    if !left.is_empty() {
        return What::Left(left);
    }
    let ordered = nodes(&|before, now| before.is_some_and(|before| before.duty != now.duty));
    if let Some(duty) = ordered.first().and_then(|node| now.nodes.get(node)).map(|info| info.duty) {
        return What::Ordered { nodes: ordered, duty };
    }
    if changed.iter().any(Change::has_other_members) {
        let replicas = changed.iter().map(|change| change.new_members().count()).sum();
        return What::Moved { replicas, to: changed.iter().flat_map(Change::new_members).collect() };
    }
    match changed.iter().filter(|change| change.has_new_primary()).count() {
        0 => What::Settings,
        partitions => What::Balanced { partitions },
    }
}

fn without_majority(view: &View) -> usize {
    // Few nodes are dead, so this is faster than to look up every member.
    let dead: BTreeSet<NodeId> = view.nodes.values().filter(|info| !info.alive).map(|info| info.id).collect();
    let has_majority = |members: &[NodeId]| {
        members.iter().filter(|node| !dead.contains(node)).count() >= Configuration::majority_of(members)
    };
    view.configurations.iter().filter(|configuration| !has_majority(&configuration.replicas)).count()
}

impl What {
    /// Merges the next change into this one if both are part of one series. Returns whether it did.
    fn absorb(&mut self, next: &What) -> bool {
        match (self, next) {
            (What::Joined(nodes), What::Joined(more))
            | (What::Returned(nodes), What::Returned(more))
            | (What::Left(nodes), What::Left(more)) => nodes.extend(more),
            (What::Moved { replicas, to }, What::Moved { replicas: more, to: also }) => {
                *replicas += more;
                to.extend(also);
            }
            (What::Balanced { partitions }, What::Balanced { partitions: more }) => *partitions += more,
            // Primaries are balanced while replicas move.
            (What::Moved { .. }, What::Balanced { .. }) | (What::Settings, What::Settings) => {}
            _ => return false,
        }
        true
    }

    /// Whether it explains a dip in the traffic.
    pub fn is_trouble(&self) -> bool {
        matches!(self, What::Died { .. })
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is = |nodes: &BTreeSet<NodeId>| if nodes.len() == 1 { "is" } else { "are" };
        match &self.what {
            What::Placed { partitions: count, on } => write!(f, "{} were placed on {}", partitions(*count), named(on)),
            What::Died { nodes, taken_over, by, lost, served_after_ms } => {
                write!(f, "{} died", named(nodes))?;
                if *taken_over > 0 {
                    write!(f, "; {} took over {}", named(by), partitions(*taken_over))?;
                    if let Some(ms) = served_after_ms {
                        write!(f, " in {ms} ms")?;
                    }
                }
                match lost {
                    0 => Ok(()),
                    1 => f.write_str("; 1 partition lost its majority"),
                    lost => write!(f, "; {} lost their majority", partitions(*lost)),
                }
            }
            What::Joined(nodes) => write!(f, "{} joined", named(nodes)),
            What::Returned(nodes) => write!(f, "{} {} back", named(nodes), is(nodes)),
            What::Left(nodes) => write!(f, "{} left the cluster", named(nodes)),
            What::Ordered { nodes, duty } => {
                let order = match duty {
                    Duty::Active => "active again",
                    Duty::Cordoned => "cordoned: no new replicas",
                    Duty::Draining => "being drained",
                    Duty::Removed => "given up: other nodes take over all replicas",
                };
                write!(f, "{} {} {order}", named(nodes), is(nodes))
            }
            What::Moved { replicas: 0, .. } => f.write_str("replicas begin to move"),
            What::Moved { replicas, to } => {
                let plural = if *replicas == 1 { "" } else { "s" };
                let seconds = self.ended_ms.saturating_sub(self.began_ms).div_ceil(1000).max(1);
                write!(f, "{} replica{plural} moved to {} in {seconds} s", number(*replicas), named(to))
            }
            What::Balanced { partitions: count } => {
                write!(f, "{} got another primary, to share the load", partitions(*count))
            }
            What::Settings => f.write_str("settings changed"),
        }
    }
}

fn named(nodes: &BTreeSet<NodeId>) -> String {
    let names: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
    list(&names, NAMED_MAX, "nodes")
}
