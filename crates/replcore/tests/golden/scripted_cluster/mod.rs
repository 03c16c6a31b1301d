//! A cluster that a script controls: every message, sync, crash and view happens when the script says so, and
//! everything that the replicas do is printed.

mod commands;
mod display;
mod node_states;

use node_states::{Job, States};
use replcore::{
    Effect, Event, Membership, Message, PersistIndex, PersistRecord, Proposal, Recovery, Replica, RequestHandle,
    Settings, TransactionMessage, TransactionProposal,
};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write;
use std::sync::Arc;
use types::{Configuration, Epoch, NodeId, PartitionId, RangeQuery, RecordKind, Seq, Term};

pub(crate) struct ScriptedCluster {
    settings: Settings,
    nodes: BTreeMap<u64, Node>,
    /// Messages between replicas, in the order in which they were sent.
    in_flight: BTreeMap<u64, Sent>,
    delayed: BTreeMap<u64, Sent>,
    messages_sent: u64,
    /// Links on which every message is lost.
    cut: BTreeSet<(u64, u64)>,
    handles: u64,
    /// The node that forwards the next request, and the term for which it vouches.
    via: Option<(u64, Option<u64>)>,
    /// Messages between partitions. They arrive only when a script names the receiving node.
    between_partitions: VecDeque<SentToPartition>,
    delayed_between_partitions: VecDeque<SentToPartition>,
}

/// A message to the primary of another partition.
#[derive(Clone)]
struct SentToPartition {
    to: PartitionId,
    message: TransactionMessage,
}

/// A message to another replica.
#[derive(Clone)]
struct Sent {
    from: u64,
    to: u64,
    message: Message,
}

#[derive(Default)]
struct Node {
    partition: PartitionId,
    replica: Option<Replica>,
    states: States,
    /// The records of the write-ahead log, and how many of them are on disk.
    log: Vec<(PersistIndex, PersistRecord)>,
    synced: usize,
    /// Records are synced only by the command `sync`.
    slow: bool,
    /// The state works only at the command `work`.
    busy: bool,
    jobs: VecDeque<Job>,
}

impl Default for ScriptedCluster {
    fn default() -> Self {
        ScriptedCluster {
            settings: Settings { resend_ticks: 2, stuck_ticks: 4, ..Settings::default() },
            nodes: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            delayed: BTreeMap::new(),
            messages_sent: 0,
            cut: BTreeSet::new(),
            handles: 0,
            via: None,
            between_partitions: VecDeque::new(),
            delayed_between_partitions: VecDeque::new(),
        }
    }
}

type Outcome = Result<String, Box<dyn std::error::Error>>;

impl ScriptedCluster {
    fn node(&mut self, node: u64) -> Result<&mut Node, String> {
        self.nodes.get_mut(&node).ok_or_else(|| format!("there is no node {node}"))
    }

    fn replica(&mut self, node: u64) -> Result<&mut Replica, String> {
        self.node(node)?.replica.as_mut().ok_or_else(|| format!("node {node} is not running"))
    }

    fn cluster(&mut self, nodes: u64) -> Outcome {
        self.partition(0, &(1..=nodes).collect::<Vec<_>>())
    }

    /// Starts nodes with replicas of a partition.
    fn partition(&mut self, partition: u32, nodes: &[u64]) -> Outcome {
        for node in nodes {
            self.nodes.insert(*node, Node { partition: PartitionId(partition), ..Node::default() });
            self.start(*node, 1)?;
        }
        Ok(String::new())
    }

    /// Starts a node with what is on its disk.
    fn start(&mut self, node: u64, accepted_at: u64) -> Outcome {
        let settings = self.settings;
        let it = self.node(node)?;
        let mut recovery = Recovery::default();
        for (_, record) in &it.log {
            recovery.replay(record.clone())?;
        }
        // A crash may have left data of other generations.
        let generation = recovery.meta().generation;
        it.states.retain(generation);
        let recovered = recovery.finish(it.states.applied(generation), it.states.requests(generation))?;
        it.replica = Some(Replica::new(NodeId(node), it.partition, Epoch(accepted_at), settings, recovered)?);
        Ok(String::new())
    }

    /// Stops a node. It loses the last `lose` records, which must not be synced.
    fn crash(&mut self, node: u64, lose: usize) -> Outcome {
        let it = self.node(node)?;
        let unsynced = it.log.len() - it.synced;
        if lose > unsynced {
            return Err(format!("only {unsynced} records of node {node} are not synced").into());
        }
        it.log.truncate(it.log.len() - lose);
        it.synced = it.log.len();
        it.jobs.clear();
        it.replica = None;
        Ok(String::new())
    }

    /// Passes an event and a flush to a replica, and does what follows from them on this node.
    fn step(&mut self, node: u64, event: Event, out: &mut String) -> Result<(), String> {
        let mut events = VecDeque::from([event, Event::Flush]);
        while let Some(event) = events.pop_front() {
            let it = self.node(node)?;
            let Some(replica) = &mut it.replica else { return Ok(()) };
            let mut effects = Vec::new();
            replica.step(event, &it.states, &mut effects);
            let mut written = false;
            for effect in effects {
                let it = self.node(node)?;
                if let Effect::Persist { index, record } = &effect {
                    it.log.push((*index, record.clone()));
                    written = true;
                }
                if let Some(job) = Job::of(&effect) {
                    it.jobs.push_back(job);
                }
                self.show_effect(node, effect, out);
            }
            let it = self.node(node)?;
            if written && !it.slow {
                events.extend(it.sync().map(|through| Event::Persisted { through }));
                events.push_back(Event::Flush);
            }
            if events.is_empty() && !it.busy {
                while let Some(job) = it.jobs.pop_front() {
                    events.extend(it.states.carry_out(job));
                }
                if !events.is_empty() {
                    events.push_back(Event::Flush);
                }
            }
        }
        Ok(())
    }

    /// The state of a node does what waits.
    fn work(&mut self, node: u64, out: &mut String) -> Result<(), String> {
        for job in std::mem::take(&mut self.node(node)?.jobs) {
            if let Some(event) = self.node(node)?.states.carry_out(job) {
                self.step(node, event, out)?;
            }
        }
        Ok(())
    }

    fn show_effect(&mut self, node: u64, effect: Effect, out: &mut String) {
        // Scans of hidden records are left out, because there is one in every term.
        if matches!(&effect, Effect::ScanState { query, .. } if query.kind != RecordKind::User) {
            return;
        }
        let line = match effect {
            Effect::Send { to, message } => {
                let text = display::message(&message);
                if self.cut.contains(&(node, to.0)) {
                    format!("n{node} to {to}: {text} (lost)")
                } else {
                    self.messages_sent += 1;
                    self.in_flight.insert(self.messages_sent, Sent { from: node, to: to.0, message });
                    format!("n{node} to {to}: {text}")
                }
            }
            Effect::SendToPartition { partition, message } => {
                let text = format!("n{node} to {partition}: {}", display::between_partitions(&message));
                self.between_partitions.push_back(SentToPartition { to: partition, message });
                text
            }
            other => format!("n{node} {}", display::effect(&other)),
        };
        // Writing to a String can't fail.
        let _ = writeln!(out, "{line}");
    }

    fn sync(&mut self, node: u64, out: &mut String) -> Result<(), String> {
        if let Some(through) = self.node(node)?.sync() {
            self.step(node, Event::Persisted { through }, out)?;
        }
        Ok(())
    }

    fn deliver(&mut self, sent: Sent, out: &mut String) -> Result<(), String> {
        let Sent { from, to, message } = sent;
        if self.nodes.get(&to).is_none_or(|node| node.replica.is_none()) {
            return Ok(());
        }
        let _ = writeln!(out, "n{to} from n{from}: {}", display::message(&message));
        self.step(to, Event::Message { from: NodeId(from), message }, out)
    }

    /// A node receives the oldest message to its partition. With `keep`, a copy stays in flight.
    fn receive(&mut self, node: u64, keep: bool, out: &mut String) -> Result<(), String> {
        let partition = self.node(node)?.partition;
        let at = self.between_partitions.iter().position(|sent| sent.to == partition);
        let sent = if keep {
            at.and_then(|at| self.between_partitions.get(at).cloned())
        } else {
            at.and_then(|at| self.between_partitions.remove(at))
        };
        let SentToPartition { message, .. } = sent.ok_or_else(|| format!("there is no message to {partition}"))?;
        let _ = writeln!(out, "n{node} from {}: {}", message.from, display::between_partitions(&message));
        self.step(node, Event::FromPartition { message }, out)
    }

    /// Delivers all messages between replicas, and those to the partitions of these nodes, until there are none left.
    fn exchange(&mut self, nodes: &[u64], out: &mut String) -> Result<(), String> {
        loop {
            self.deliver_all(&[], out)?;
            let can_receive = |node: &&u64| {
                let partition = self.nodes.get(node).map(|it| it.partition);
                self.between_partitions.iter().any(|sent| Some(sent.to) == partition)
            };
            let Some(node) = nodes.iter().find(can_receive).copied() else { return Ok(()) };
            self.receive(node, false, out)?;
        }
    }

    /// Delivers all messages on these links, and those that follow from them, in the order in which they were sent.
    fn deliver_all(&mut self, links: &[(u64, u64)], out: &mut String) -> Result<(), String> {
        loop {
            let wanted = |sent: &Sent| links.is_empty() || links.contains(&(sent.from, sent.to));
            let Some(id) = self.in_flight.iter().find(|(_, sent)| wanted(sent)).map(|(id, _)| *id) else {
                return Ok(());
            };
            if let Some(sent) = self.in_flight.remove(&id) {
                self.deliver(sent, out)?;
            }
        }
    }

    fn view(&mut self, epoch: u64, configuration: Configuration, to: &[u64], out: &mut String) -> Result<(), String> {
        let configuration = Arc::new(configuration);
        for node in to {
            self.step(*node, Event::View { epoch: Epoch(epoch), configuration: configuration.clone() }, out)?;
        }
        Ok(())
    }

    fn handle(&mut self) -> RequestHandle {
        self.handles += 1;
        RequestHandle(self.handles)
    }

    /// Passes on the request that has the newest handle.
    fn request(&mut self, node: u64, event: Event, out: &mut String) -> Result<(), String> {
        let Some((forwarder, term)) = self.via.take() else { return self.step(node, event, out) };
        let handle = RequestHandle(self.handles);
        self.node(node)?.states.forwarders.insert(handle, NodeId(forwarder));
        self.step(node, event.vouched(term.map(Term)), out)
    }

    fn mutate(&mut self, node: u64, proposal: Proposal, out: &mut String) -> Result<(), String> {
        let handle = self.handle();
        self.request(node, Event::Mutate { handle, proposal }, out)
    }

    fn transact(&mut self, node: u64, proposal: TransactionProposal, out: &mut String) -> Result<(), String> {
        let handle = self.handle();
        self.request(node, Event::Transact { handle, proposal: Box::new(proposal) }, out)
    }

    fn read_keys(&mut self, node: u64, keys: &[String], out: &mut String) -> Result<(), String> {
        let handle = self.handle();
        let keys = keys.iter().map(|key| key.clone().into()).collect();
        self.request(node, Event::ReadKeys { handle, keys }, out)
    }

    fn time_out(&mut self, node: u64, handle: u64, out: &mut String) -> Result<(), String> {
        self.step(node, Event::RequestsTimedOut { handles: vec![RequestHandle(handle)] }, out)
    }

    fn read(&mut self, node: u64, key: &str, out: &mut String) -> Result<(), String> {
        let handle = self.handle();
        self.request(node, Event::Read { handle, key: key.to_owned().into() }, out)
    }

    fn read_range(&mut self, node: u64, query: RangeQuery, at: Seq, out: &mut String) -> Result<(), String> {
        let handle = self.handle();
        self.request(node, Event::read_range(handle, query, at), out)
    }

    fn watch(&mut self, node: u64, after: u64, out: &mut String) -> Result<(), String> {
        let changes = self.replica(node)?.committed_after(Seq(after), &types::KeyRange::default(), usize::MAX);
        let _ = writeln!(out, "n{node} shows {}", display::changes(&changes));
        Ok(())
    }

    /// Applies committed changes to the state of a node.
    fn apply(&mut self, node: u64, out: &mut String) -> Result<(), String> {
        while let Some(apply) = self.replica(node)?.take_apply() {
            let _ = writeln!(out, "n{node} applies through {:?}", apply.through);
            let applied = Event::Applied { generation: apply.generation, through: apply.through };
            self.node(node)?.states.apply(apply);
            self.step(node, applied, out)?;
        }
        Ok(())
    }

    fn checkpoint(&mut self, node: u64, make_room: bool, out: &mut String) -> Result<(), String> {
        let generation = self.replica(node)?.meta().generation;
        let through = self.node(node)?.states.applied(generation).seq;
        self.step(node, Event::Checkpointed { generation, through, make_room }, out)
    }

    fn show_state(&mut self, node: u64, out: &mut String) -> Result<(), String> {
        let base = self.replica(node)?.meta();
        let holds = match base.membership {
            Membership::Member => format!("stores {}", base.generation),
            Membership::None => "is not a member".into(),
            Membership::OutOfService(_) => "is out of service".into(),
        };
        let _ = writeln!(out, "n{node} {holds}; states: {}", self.node(node)?.states.show());
        Ok(())
    }

    fn show_log(&mut self, node: u64, out: &mut String) -> Result<(), String> {
        let replica = self.replica(node)?;
        let base = replica.meta();
        let entries = (replica.first_kept().0..=replica.last().seq.0).filter_map(|seq| replica.entry(Seq(seq)));
        let entries: Vec<_> = entries.map(display::entry).collect();
        let _ = writeln!(
            out,
            "n{node} {:?}: promised {}, committed {}, log [{}]",
            replica.role(),
            base.promised,
            base.committed,
            entries.join(", ")
        );
        Ok(())
    }
}

impl Node {
    /// The state reads now what scans ask for. The replica gets the result later.
    fn read_states(&mut self) {
        for job in &mut self.jobs {
            if matches!(job, Job::Scan { .. }) {
                let scan = std::mem::replace(job, Job::HandOver(None));
                *job = Job::HandOver(self.states.carry_out(scan));
            }
        }
    }

    /// Everything that the node has written is on disk.
    fn sync(&mut self) -> Option<PersistIndex> {
        let through = self.log.get(self.synced..)?.last()?.0;
        self.synced = self.log.len();
        Some(through)
    }
}
