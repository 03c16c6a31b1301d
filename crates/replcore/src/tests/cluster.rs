//! Tests of a small cluster in memory, in which nothing gets lost. They are the shortest way to see the parts work
//! together.

use crate::{
    Answer, Effect, Event, PersistIndex, Proposal, Recovered, Recovery, Replica, RequestHandle, RoleSummary, Settings,
    State, StateDamaged,
};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use types::{
    BootId, Condition, Configuration, Epoch, ErrorCode, Generation, Mutation, MutationKind, NodeId, PartitionId,
    ProtocolLevel, Record, RecordKey, RecordKind, RequestId, Seq, Stamp, Term,
};

#[derive(Default)]
pub(crate) struct Memory(pub(super) BTreeMap<RecordKey, Record>);

impl State for Memory {
    fn get(&self, _: Generation, key: &RecordKey) -> Result<Option<Record>, StateDamaged> {
        Ok(self.0.get(key).cloned())
    }

    fn list(&self, _: Generation, kind: RecordKind) -> Result<Vec<(Bytes, Record)>, StateDamaged> {
        let of_kind = self.0.iter().filter(|(key, _)| key.kind == kind);
        Ok(of_kind.map(|(key, record)| (key.name.clone(), record.clone())).collect())
    }
}

pub(crate) struct Cluster {
    pub(crate) replicas: BTreeMap<NodeId, Replica>,
    states: BTreeMap<NodeId, Memory>,
    pub(crate) recoveries: BTreeMap<NodeId, Recovery>,
    in_flight: VecDeque<(NodeId, NodeId, crate::Message)>,
    answers: BTreeMap<RequestHandle, Answer>,
    dead: Vec<NodeId>,
    handles: u64,
}

impl Cluster {
    pub(crate) fn new(nodes: u64) -> Cluster {
        let ids = (1..=nodes).map(NodeId);
        let start = |n: NodeId| {
            Replica::new(n, PartitionId(0), Epoch(1), Settings::default(), Recovered::default())
                .expect("nothing to decode")
        };
        Cluster {
            replicas: ids.clone().map(|n| (n, start(n))).collect(),
            states: ids.clone().map(|n| (n, Memory::default())).collect(),
            recoveries: ids.map(|n| (n, Recovery::default())).collect(),
            in_flight: VecDeque::new(),
            answers: BTreeMap::new(),
            dead: Vec::new(),
            handles: 0,
        }
    }

    pub(crate) fn step(&mut self, node: NodeId, event: Event) {
        let mut events = VecDeque::from([event, Event::Flush]);
        while let Some(event) = events.pop_front() {
            let mut effects = Vec::new();
            let replica = self.replicas.get_mut(&node).unwrap();
            replica.step(event, &self.states[&node], &mut effects);
            let mut persisted = PersistIndex(0);
            for effect in effects {
                match effect {
                    Effect::Persist { index, record } => {
                        let mut bytes = Vec::new();
                        record.encode(PartitionId(0), &mut bytes);
                        let decoded = crate::PersistRecord::decode(bytes.into()).unwrap();
                        assert_eq!(decoded, (PartitionId(0), record.clone()));
                        self.recoveries.get_mut(&node).unwrap().replay(record).unwrap();
                        persisted = index;
                    }
                    Effect::Send { to, message } => self.in_flight.push_back((node, to, message)),
                    Effect::Reply { handle, answer } => assert_eq!(self.answers.insert(handle, answer), None),
                    _ => {}
                }
            }
            if persisted > PersistIndex(0) {
                events.push_back(Event::Persisted { through: persisted });
                events.push_back(Event::Flush);
            }
        }
    }

    pub(crate) fn deliver(&mut self) {
        while let Some((from, to, message)) = self.in_flight.pop_front() {
            if !self.dead.contains(&to) && !self.dead.contains(&from) {
                self.step(to, Event::Message { from, message });
            }
        }
    }

    pub(crate) fn view(&mut self, epoch: u64, replicas: &[u64]) {
        for node in replicas.iter().filter(|node| !self.dead.contains(&NodeId(**node))).collect::<Vec<_>>() {
            self.view_of_one(epoch, replicas, *node);
        }
        self.deliver();
    }

    /// Only `node` learns the view, and the messages that it sends stay on their way.
    pub(crate) fn view_of_one(&mut self, epoch: u64, replicas: &[u64], node: u64) {
        let configuration = Arc::new(Configuration {
            term: Term(epoch),
            replicas: replicas.iter().map(|n| NodeId(*n)).collect(),
            ..Default::default()
        });
        self.step(NodeId(node), Event::View { epoch: Epoch(epoch), configuration });
    }

    fn handle(&mut self) -> RequestHandle {
        self.handles += 1;
        RequestHandle(self.handles)
    }

    pub(crate) fn mutate(&mut self, node: u64, request: u64, value: Option<&str>, condition: Condition) -> Answer {
        let handle = self.handle();
        let kind = value.map_or(MutationKind::Delete, |v| MutationKind::Put(Bytes::copy_from_slice(v.as_bytes())));
        let mutation = Mutation { key: Bytes::from_static(b"k"), kind, condition, fence: None };
        let id = RequestId { client: 1, counter: request };
        let digest = crate::RequestDigest::of_mutation(&mutation);
        let proposal = Proposal { id, digest, stamp: Stamp(100_000), mutation, forget_before: Stamp(40_000) };
        self.step(NodeId(node), Event::Mutate { handle, proposal });
        self.deliver();
        self.answers.remove(&handle).unwrap()
    }

    fn get(&mut self, node: u64) -> Option<String> {
        let handle = self.handle();
        self.step(NodeId(node), Event::Read { handle, key: Bytes::from_static(b"k") });
        self.deliver();
        match self.answers.remove(&handle) {
            Some(Answer::Found(record)) => Some(String::from_utf8(record.value.to_vec()).unwrap()),
            Some(Answer::NotFound) => None,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn apply(&mut self, node: u64) {
        let node = NodeId(node);
        while let Some(apply) = self.replicas.get_mut(&node).unwrap().take_apply() {
            let state = &mut self.states.get_mut(&node).unwrap().0;
            for (key, value, seq) in apply.changes {
                match value {
                    Some(value) => state.insert(key, Record { seq, value }),
                    None => state.remove(&key),
                };
            }
            self.step(node, Event::Applied { generation: apply.generation, through: apply.through });
        }
    }

    fn restart(&mut self, node: u64, accepted_at: u64) {
        let node = NodeId(node);
        let applied = self.replicas[&node].applied();
        let requests = self.states[&node].0.iter().filter(|(k, _)| k.kind == types::RecordKind::Requests);
        let requests = requests.map(|(k, r)| (k.name.clone(), r.value.clone())).collect();
        let recovered = self.recoveries[&node].clone().finish(applied, requests).unwrap();
        let replica = Replica::new(node, PartitionId(0), Epoch(accepted_at), Settings::default(), recovered).unwrap();
        self.replicas.insert(node, replica);
    }
}

/// Guards against anything that breaks normal writes, reads, compare-and-sets, deletes or retries.
#[test]
fn clients_can_write_read_compare_delete_and_retry() {
    for nodes in [1, 2, 3, 5] {
        let mut cluster = Cluster::new(nodes);
        cluster.view(2, &(1..=nodes).collect::<Vec<_>>());
        assert_eq!(cluster.get(1), None);
        let first = cluster.mutate(1, 1, Some("a"), Condition::Absent);
        let Answer::Written { outcome, .. } = first else { panic!("{first:?}") };
        assert_eq!((outcome.version, outcome.replaced), (Seq(2), false));
        assert_eq!(cluster.get(1).as_deref(), Some("a"));
        let again = cluster.mutate(1, 2, Some("b"), Condition::Absent);
        assert_eq!(again, Answer::ConditionFailed { version: Some(Seq(2)) });
        cluster.apply(1);
        assert_eq!(cluster.get(1).as_deref(), Some("a"));
        let second = cluster.mutate(1, 3, Some("c"), Condition::Version(Seq(2)));
        assert!(matches!(second, Answer::Written { outcome, .. } if outcome.version == Seq(3) && outcome.replaced));
        let retried = cluster.mutate(1, 1, Some("a"), Condition::Absent);
        assert!(matches!(retried, Answer::Written { outcome, .. } if outcome.version == Seq(2)), "{retried:?}");
        assert_eq!(cluster.get(1).as_deref(), Some("c"));
        assert!(matches!(cluster.mutate(1, 4, None, Condition::None), Answer::Written { .. }));
        assert_eq!(cluster.mutate(1, 5, None, Condition::None), Answer::NotFound);
        assert_eq!(cluster.get(1), None);
    }
}

/// Guards against a takeover that loses an acknowledged write, or forgets a request.
#[test]
fn a_takeover_keeps_values_and_requests() {
    let mut cluster = Cluster::new(3);
    cluster.view(2, &[1, 2, 3]);
    cluster.mutate(1, 1, Some("a"), Condition::None);
    cluster.apply(2);
    cluster.dead.push(NodeId(1));
    cluster.view(3, &[2, 3, 1]);
    assert_eq!(cluster.get(2).as_deref(), Some("a"));
    cluster.mutate(2, 2, Some("b"), Condition::None);
    let retried = cluster.mutate(2, 1, Some("a"), Condition::None);
    assert!(matches!(retried, Answer::Written { outcome, .. } if outcome.version == Seq(2)), "{retried:?}");
    assert_eq!(cluster.get(2).as_deref(), Some("b"));
    // The old primary returns and does not know that it is deposed. It can't answer a read.
    cluster.dead.clear();
    let handle = cluster.handle();
    cluster.step(NodeId(1), Event::Read { handle, key: Bytes::from_static(b"k") });
    cluster.deliver();
    assert_eq!(cluster.answers.get(&handle), None);
    cluster.step(
        NodeId(1),
        Event::View {
            epoch: Epoch(3),
            configuration: cluster.replicas[&NodeId(2)].local.configuration.clone().unwrap(),
        },
    );
    assert_eq!(cluster.answers.get(&handle), Some(&Answer::Error(ErrorCode::NotPrimary)));
}

/// Guards against a restart that loses a promise, an entry or an answer.
#[test]
fn a_restarted_replica_has_everything() {
    let mut cluster = Cluster::new(3);
    cluster.view(2, &[1, 2, 3]);
    cluster.mutate(1, 1, Some("a"), Condition::None);
    for (round, node) in (1..).zip([1u64, 2, 3, 1]) {
        for n in 1..=3 {
            cluster.apply(n);
            let replica = &cluster.replicas[&NodeId(n)];
            let (generation, through) = (replica.meta().generation, replica.applied().seq);
            cluster.step(NodeId(n), Event::Checkpointed { generation, through, make_room: false });
            cluster.step(NodeId(n), Event::WriteMeta);
        }
        let epoch = 10 * round;
        let before = cluster.replicas[&NodeId(node)].meta();
        cluster.restart(node, epoch);
        assert_eq!(cluster.replicas[&NodeId(node)].meta(), before);
        // P11 (one content per term and seq): a term that began before this start was accepted is not taken over.
        let next = node % 3 + 1;
        cluster.view(epoch, &[node, next, next % 3 + 1]);
        assert_eq!(cluster.replicas[&NodeId(node)].role(), RoleSummary::Follower);
        cluster.view(epoch + 1, &[next, node, next % 3 + 1]);
        assert_eq!(cluster.get(next).as_deref(), Some("a"), "round {round}");
        let retried = cluster.mutate(next, 1, Some("x"), Condition::None);
        assert!(matches!(retried, Answer::Written { outcome, .. } if outcome.version == Seq(2)), "{retried:?}");
    }
    assert!(cluster.replicas[&NodeId(1)].meta().trim.seq >= Seq(2), "the log was trimmed on the way");
}

/// P32 (stale copies). Guards against a replica that keeps writes which its partition has lost, and so differs for good.
#[test]
fn a_replica_with_entries_that_the_others_have_lost_goes_out_of_service() {
    for returns_to in [[1, 2, 3], [2, 1, 3]] {
        let mut cluster = Cluster::new(3);
        cluster.view(2, &[1, 2, 3]);
        let copy = cluster.recoveries[&NodeId(1)].clone();
        cluster.dead.push(NodeId(3));
        for request in 1..=3 {
            cluster.mutate(1, request, Some("lost"), Condition::None);
        }
        cluster.recoveries.insert(NodeId(1), copy);
        cluster.restart(1, 2);
        cluster.dead = vec![NodeId(2)];
        cluster.view(3, &[1, 2, 3]);
        for request in 4..=8 {
            cluster.mutate(1, request, Some("kept"), Condition::None);
        }
        cluster.dead.clear();
        cluster.view(4, &returns_to);
        assert_eq!(cluster.replicas[&NodeId(2)].role(), RoleSummary::OutOfService, "{returns_to:?}");
    }
}

/// P84 (cursors know their history). Guards against a position that counts in a log which has grown past it with other entries, and
/// against one that a restart makes void.
#[test]
fn a_position_fits_exactly_the_logs_that_continue_it() {
    /// Starts the only node again, with this boot ID. Returns the end of its log after two writes.
    fn start_and_write(cluster: &mut Cluster, boot: u32, level: ProtocolLevel) -> (Seq, BootId) {
        // Only the boot IDs tell the histories apart: terms repeat.
        let epoch = cluster.replicas[&NodeId(1)].meta().promised.0 + 2;
        cluster.restart(1, epoch - 1);
        cluster.replicas.get_mut(&NodeId(1)).unwrap().set_boot(BootId(boot), level);
        cluster.view(epoch, &[1]);
        for request in [2 * epoch, 2 * epoch + 1] {
            cluster.mutate(1, request, Some("v"), Condition::None);
        }
        let replica = &cluster.replicas[&NodeId(1)];
        (replica.serves_through().unwrap(), replica.boot())
    }
    let fits = |cluster: &Cluster, (seq, boot)| cluster.replicas[&NodeId(1)].continues(seq, boot);

    let mut cluster = Cluster::new(1);
    let before_the_upgrade = start_and_write(&mut cluster, 10, ProtocolLevel::V0_7);
    let first_entry = cluster.replicas[&NodeId(1)].entry(Seq(1)).unwrap();
    assert_eq!(first_entry.payload, types::Batch::default().encode(), "release 0.7 must be able to read it");
    let before_the_copy = start_and_write(&mut cluster, 11, ProtocolLevel::V0_8);
    let copy = cluster.recoveries[&NodeId(1)].clone();
    let lost = start_and_write(&mut cluster, 12, ProtocolLevel::V0_8);
    assert!([before_the_upgrade, before_the_copy, lost].iter().all(|position| fits(&cluster, *position)));

    cluster.recoveries.insert(NodeId(1), copy);
    let mut kept = vec![before_the_upgrade, before_the_copy];
    for boot in 13..40 {
        kept.push(start_and_write(&mut cluster, boot, ProtocolLevel::V0_8));
        assert_eq!(kept[2].0, lost.0);
        assert!(!fits(&cluster, lost) && !fits(&cluster, (lost.0, before_the_copy.1)));
        assert!(kept.iter().all(|position| fits(&cluster, *position)) && fits(&cluster, (lost.0, BootId::UNKNOWN)));
        // The next start finds the record in the state.
        cluster.step(NodeId(1), Event::WriteMeta);
        cluster.apply(1);
    }
}
