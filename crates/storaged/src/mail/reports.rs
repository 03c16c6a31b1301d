//! What shards and peer streams have to tell the viewleader, until the session sends it.
//!
//! This is not a queue: a repeated report replaces the earlier one. So the memory is bounded by the number of partitions and
//! nodes, and no report is lost, however long no viewleader can be reached.

use crate::mail::request_counts::RequestCounts;
use crate::mail::symptoms::Symptoms;
use crate::mail::token_questions::TokenQuestions;
use replcore::VersionOffset;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use types::{FencingToken, LeaseId, NodeId, PartitionId, Term};
use wire::v1;
use wire::v1::node_message::Message;

/// Most transactions in doubt that a heartbeat describes.
pub(crate) const DOUBTS_MAX: usize = 8;
/// Most leases in one heartbeat.
const LEASES_PER_HEARTBEAT_MAX: usize = 10_000;

#[derive(Debug, Default)]
pub(crate) struct Reports {
    pending: Mutex<PendingReports>,
    urgent: Notify,
    has_session: AtomicBool,
    /// The newest fencing token that the viewleaders are known to have issued.
    tokens_issued: AtomicU64,
    tokens_retired: AtomicU64,
    version_offset: AtomicU64,
    /// Shards whose replicas have caught up since the start.
    shards_caught_up: AtomicUsize,
    pub(crate) requests: RequestCounts,
    pub(crate) token_questions: TokenQuestions,
    pub(crate) symptoms: Symptoms,
}

#[derive(Debug, Default)]
struct PendingReports {
    /// The partitions that this node serves as primary.
    serving: BTreeMap<PartitionId, Serving>,
    /// Partitions whose entry in `serving` this session has not sent. Those without an entry are not served any more.
    changed: BTreeSet<PartitionId>,
    /// When this node last began to serve a partition.
    began_serving: Option<Instant>,
    activated: BTreeMap<PartitionId, Term>,
    stuck: BTreeMap<PartitionId, (Term, Vec<NodeId>, Option<NodeId>)>,
    damaged: BTreeMap<PartitionId, Term>,
    /// Descriptions of transactions in doubt, by shard.
    doubts: BTreeMap<usize, Vec<String>>,
    /// Peers that refused a connection, and have not come back since.
    suspects: BTreeSet<NodeId>,
    unsent_suspects: BTreeSet<NodeId>,
    /// Nodes that this one watches and that don't answer.
    silent_peers: BTreeSet<NodeId>,
    /// Leases that keys on this node are bound to, and the shards that serve these keys.
    leases: BTreeMap<LeaseId, BTreeSet<usize>>,
    unsent_leases: BTreeSet<LeaseId>,
    /// A partition wants to know which grants of locks have ended.
    wants_ended_grants: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Serving {
    term: Term,
    behind: Vec<NodeId>,
    /// Since when there has always been a follower that is behind.
    behind_since: Option<Instant>,
    filled: Option<NodeId>,
}

impl Reports {
    fn lock(&self) -> MutexGuard<'_, PendingReports> {
        // Nothing that runs under the lock leaves the reports half-changed.
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// This node begins (`Some`) or ceases (`None`) to serve a partition, while these followers are behind.
    pub(crate) fn serving(&self, partition: PartitionId, term: Option<Term>, behind: Vec<NodeId>) {
        let mut pending = self.lock();
        if term.is_some() {
            pending.began_serving = Some(Instant::now());
        }
        let behind_since = Some(Instant::now()).filter(|_| !behind.is_empty());
        match term {
            Some(term) => pending.serving.insert(partition, Serving { term, behind, behind_since, filled: None }),
            None => pending.serving.remove(&partition),
        };
        pending.changed.insert(partition);
    }

    /// Of a partition that this node serves: the followers that are behind, and the learner if it has caught up.
    pub(crate) fn followers(&self, partition: PartitionId, behind: Vec<NodeId>, filled: Option<NodeId>) {
        let mut pending = self.lock();
        if let Some(serving) = pending.serving.get_mut(&partition)
            && (&serving.behind, serving.filled) != (&behind, filled)
        {
            let viewleader_waits = filled.is_some() && serving.filled != filled;
            serving.behind_since = serving.behind_since.or_else(|| Some(Instant::now())).filter(|_| !behind.is_empty());
            (serving.behind, serving.filled) = (behind, filled);
            pending.changed.insert(partition);
            drop(pending);
            if viewleader_waits {
                self.urgent.notify_one();
            }
        }
    }

    /// The partitions that this node serves as primary.
    pub(crate) fn serving_partitions(&self) -> BTreeSet<PartitionId> {
        self.lock().serving.keys().copied().collect()
    }

    /// How many followers are behind, and for how long the first one has been.
    pub(crate) fn lag(&self) -> (usize, Duration) {
        let pending = self.lock();
        let since = pending.serving.values().filter_map(|serving| serving.behind_since).min();
        let followers = pending.serving.values().map(|serving| serving.behind.len()).sum();
        (followers, since.map_or(Duration::ZERO, |since| since.elapsed()))
    }

    /// P16 (starting a term): the new replicas hold the log and can be activated.
    pub(crate) fn activated(&self, partition: PartitionId, term: Term) {
        self.lock().activated.insert(partition, term);
        self.urgent.notify_one();
    }

    /// P19 (failover): a primary here makes no progress.
    pub(crate) fn stuck(&self, partition: PartitionId, term: Term, unreachable: Vec<NodeId>, holder: Option<NodeId>) {
        self.lock().stuck.insert(partition, (term, unreachable, holder));
        self.urgent.notify_one();
    }

    /// Replaces the descriptions of a shard's transactions in doubt.
    pub(crate) fn doubts(&self, shard: usize, lines: Vec<String>) {
        if lines.is_empty() {
            self.lock().doubts.remove(&shard);
        } else {
            self.lock().doubts.insert(shard, lines);
        }
    }

    pub(crate) fn some_doubts(&self) -> Vec<String> {
        self.lock().doubts.values().flatten().take(DOUBTS_MAX).cloned().collect()
    }

    /// P3 (damage): a replica here is damaged.
    pub(crate) fn damaged(&self, partition: PartitionId, term: Term) {
        self.lock().damaged.insert(partition, term);
        self.urgent.notify_one();
    }

    /// A shard begins or ceases to serve keys that are bound to this lease.
    pub(crate) fn relies_on_lease(&self, shard: usize, lease: LeaseId, begins: bool) {
        let mut pending = self.lock();
        let pending = &mut *pending;
        let shards = pending.leases.entry(lease).or_default();
        if begins {
            shards.insert(shard);
            // Also if another shard has keys of it: the lease may have ended, and that shard was told already.
            pending.unsent_leases.insert(lease);
            return;
        }
        shards.remove(&shard);
        if shards.is_empty() {
            pending.leases.remove(&lease);
            pending.unsent_leases.remove(&lease);
        }
    }

    /// Leases that this session has not sent, as many as fit into a heartbeat.
    pub(crate) fn take_leases(&self) -> Vec<u64> {
        let mut pending = self.lock();
        std::iter::from_fn(|| pending.unsent_leases.pop_first())
            .take(LEASES_PER_HEARTBEAT_MAX)
            .map(|lease| lease.0)
            .collect()
    }

    /// A partition wants to know which grants of locks have ended, or the viewleader has said it.
    pub(crate) fn set_wants_ended_grants(&self, wants: bool) {
        self.lock().wants_ended_grants = wants;
    }

    pub(crate) fn wants_ended_grants(&self) -> bool {
        self.lock().wants_ended_grants
    }

    /// Whether the viewleaders are known to have issued this fencing token.
    pub(crate) fn is_issued(&self, token: FencingToken) -> bool {
        let issued = self.tokens_issued.load(Ordering::Acquire);
        (self.tokens_retired.load(Ordering::Acquire) + 1..=issued).contains(&token.0)
    }

    /// The viewleaders have issued all tokens after `retired`, up to `newest`. Returns whether that is news.
    pub(crate) fn learn_tokens_issued(&self, retired: FencingToken, newest: FencingToken) -> bool {
        self.tokens_retired.fetch_max(retired.0, Ordering::AcqRel);
        self.tokens_issued.fetch_max(newest.0, Ordering::AcqRel) < newest.0
    }

    pub(crate) fn set_version_offset(&self, offset: VersionOffset) {
        self.version_offset.store(offset.0, Ordering::Release);
    }

    pub(crate) fn version_offset(&self) -> VersionOffset {
        VersionOffset(self.version_offset.load(Ordering::Acquire))
    }

    /// Each shard says this once.
    pub(crate) fn shard_has_caught_up(&self) {
        self.shards_caught_up.fetch_add(1, Ordering::AcqRel);
    }

    /// Whether all replicas have caught up since the node's start. It stays true.
    pub(crate) fn has_caught_up(&self, shards: usize) -> bool {
        self.shards_caught_up.load(Ordering::Acquire) >= shards
    }

    /// A write has a newer token. The answer to the next heartbeat may confirm it, so that one leaves at once. Returns the
    /// number of the question.
    pub(crate) fn ask_about_token(&self, token: FencingToken) -> u64 {
        let question = self.token_questions.ask(token);
        self.urgent.notify_one();
        question
    }

    /// A peer refused a connection: its process has ended.
    pub(crate) fn suspect(&self, node: NodeId) {
        let mut pending = self.lock();
        if pending.suspects.insert(node) {
            pending.unsent_suspects.insert(node);
            drop(pending);
            self.urgent.notify_one();
        }
    }

    /// P19 (failover): these nodes don't answer, of those that this one watches. Each heartbeat names them. The first one
    /// leaves at once.
    pub(crate) fn set_silent_peers(&self, silent: BTreeSet<NodeId>) {
        let mut pending = self.lock();
        if pending.silent_peers != silent {
            pending.silent_peers = silent;
            drop(pending);
            self.urgent.notify_one();
        }
    }

    pub(crate) fn silent_peers(&self) -> Vec<u64> {
        self.lock().silent_peers.iter().map(|node| node.0).collect()
    }

    /// A peer is reachable again.
    pub(crate) fn trust(&self, node: NodeId) {
        let mut pending = self.lock();
        pending.suspects.remove(&node);
        pending.unsent_suspects.remove(&node);
    }

    /// A replica has heard of a higher term. The answer to the next heartbeat brings the newest view, so it leaves at once.
    pub(crate) fn want_view(&self) {
        self.urgent.notify_one();
    }

    /// Waits for a report that should not wait for the next heartbeat.
    pub(crate) async fn urgent(&self) {
        self.urgent.notified().await;
    }

    /// The viewleader of a new session knows nothing yet.
    pub(crate) fn begin_session(&self) {
        self.has_session.store(true, Ordering::Relaxed);
        let mut pending = self.lock();
        pending.changed = pending.serving.keys().copied().collect();
        pending.unsent_suspects = pending.suspects.clone();
        pending.unsent_leases = pending.leases.keys().copied().collect();
    }

    pub(crate) fn end_session(&self) {
        self.has_session.store(false, Ordering::Relaxed);
    }

    /// Without a session, this node may not know the latest view or users.
    pub(crate) fn has_session(&self) -> bool {
        self.has_session.load(Ordering::Relaxed)
    }

    /// The time since this node last began to serve a partition.
    pub(crate) fn served_for_ms(&self) -> u32 {
        let began = self.lock().began_serving;
        began.map_or(0, |began| u32::try_from(began.elapsed().as_millis()).unwrap_or(u32::MAX))
    }

    /// Changes in what this node serves since the last call.
    pub(crate) fn take_serving(&self) -> Vec<v1::Serving> {
        let mut pending = self.lock();
        let changed = std::mem::take(&mut pending.changed);
        let sent = changed.into_iter().map(|partition| {
            let serving = pending.serving.get(&partition);
            v1::Serving {
                partition: partition.0,
                term: serving.map_or(0, |serving| serving.term.0),
                behind: serving.map_or_else(Vec::new, |serving| numbers(&serving.behind)),
                filled: serving.and_then(|serving| serving.filled).unwrap_or_default().0,
            }
        });
        sent.collect()
    }

    /// At most `count` other reports that were not sent, the most urgent first.
    pub(crate) fn take_messages(&self, count: usize) -> Vec<Message> {
        let mut pending = self.lock();
        let pending = &mut *pending;
        let mut messages = Vec::new();
        while messages.len() < count {
            let message = if let Some(node) = pending.unsent_suspects.pop_first() {
                Message::Suspect(v1::Suspect { node: node.0 })
            } else if let Some((partition, term)) = pending.damaged.pop_first() {
                Message::Damaged(v1::Damaged { partition: partition.0, term: term.0 })
            } else if let Some((partition, term)) = pending.activated.pop_first() {
                Message::Activated(v1::Activated { partition: partition.0, term: term.0 })
            } else if let Some((partition, (term, unreachable, holder))) = pending.stuck.pop_first() {
                let unreachable = numbers(&unreachable);
                let holder = holder.unwrap_or_default().0;
                Message::Stuck(v1::Stuck { partition: partition.0, term: term.0, unreachable, holder })
            } else {
                break;
            };
            messages.push(message);
        }
        messages
    }
}

fn numbers(nodes: &[NodeId]) -> Vec<u64> {
    nodes.iter().map(|node| node.0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a new viewleader that never hears what this node serves, or which peers it suspects.
    #[test]
    fn a_new_session_gets_all_reports_again() {
        let reports = Reports::default();
        reports.serving(PartitionId(3), Some(Term(7)), Vec::new());
        reports.followers(PartitionId(3), vec![NodeId(2)], Some(NodeId(4)));
        reports.suspect(NodeId(9));
        let expected = vec![v1::Serving { partition: 3, term: 7, behind: vec![2], filled: 4 }];
        for _ in 0..2 {
            reports.begin_session();
            assert_eq!(reports.take_serving(), expected);
            assert_eq!(reports.take_messages(usize::MAX), [Message::Suspect(v1::Suspect { node: 9 })]);
            assert!(reports.take_serving().is_empty() && reports.take_messages(usize::MAX).is_empty());
        }
        reports.trust(NodeId(9));
        reports.serving(PartitionId(3), None, Vec::new());
        assert_eq!(reports.take_serving(), [v1::Serving { partition: 3, term: 0, behind: vec![], filled: 0 }]);
        reports.begin_session();
        assert!(reports.take_serving().is_empty() && reports.take_messages(usize::MAX).is_empty());
    }

    /// Guards against keys that outlive their lease because a new viewleader, or a second shard, never heard of it.
    #[test]
    fn leases_are_reported_to_each_session_and_for_each_shard() {
        let (reports, lease) = (Reports::default(), LeaseId(7));
        reports.relies_on_lease(0, lease, true);
        assert_eq!(reports.take_leases(), [7]);
        assert!(reports.take_leases().is_empty());
        reports.relies_on_lease(1, lease, true);
        assert_eq!(reports.take_leases(), [7]);
        reports.relies_on_lease(0, lease, false);
        reports.begin_session();
        assert_eq!(reports.take_leases(), [7]);
        reports.relies_on_lease(1, lease, false);
        reports.begin_session();
        assert!(reports.take_leases().is_empty());
    }

    /// Guards against memory that fills while no viewleader can be reached.
    #[test]
    fn repeated_reports_are_kept_once() {
        let reports = Reports::default();
        for term in 1..1000 {
            reports.stuck(PartitionId(1), Term(term), vec![NodeId(2)], None);
            reports.activated(PartitionId(1), Term(term));
        }
        assert_eq!(reports.take_messages(usize::MAX).len(), 2);
    }

    /// Guards against a node that reports nothing because its reports don't fit into the stream at once.
    #[test]
    fn many_reports_are_sent_in_pieces() {
        let reports = Reports::default();
        for partition in 0..1000 {
            reports.damaged(PartitionId(partition), Term(1));
        }
        let mut sent = 0;
        while let count @ 1.. = reports.take_messages(255).len() {
            assert!(count <= 255);
            sent += count;
        }
        assert_eq!(sent, 1000);
    }
}
