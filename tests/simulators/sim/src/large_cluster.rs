//! What the death of one node costs all others in a large cluster.
//!
//! The other simulations have a handful of nodes, and everything goes wrong. Here there are hundreds of nodes and thousands
//! of partitions, and nothing goes wrong but one node's death. Viewleaders and replicas run the real code. Disks and the
//! network take no time, and there are no clients.
//!
//! Left out: Raft, and the encoding of messages.

use bytes::Bytes;
use replcore::{Message, Recovered, Replica, Settings, State, StateDamaged};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use types::{
    BootNonce, ClusterId, Epoch, Generation, Incarnation, NodeId, PartitionCount, PartitionId, Record, RecordKey,
    RecordKind, Term, View, ViewDelta,
};
use viewcore::heartbeats::{NodeReport, Serving};
use viewcore::leader::{Effect, Event, Leader, LeaderSettings};
use viewcore::{Bootstrap, ClusterState, Command, Done, Heartbeat, History, Registration, partition_health};

const VIEWLEADERS: usize = 3;
const ZONES: u64 = 10;
const TICK_MS: u64 = 50;
const HEARTBEAT_MS: u64 = types::limits::HEARTBEAT_EVERY.as_millis() as u64;

/// Reads a clock. The simulator has none, so a program that wants to know how long something takes passes its own.
pub type Stopwatch = fn() -> Duration;

/// What a node had to do since the last death.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NodeCosts {
    /// Changes of the view. Each costs a write to the disk.
    pub views: usize,
    /// Configurations of partitions in these changes.
    pub configurations: usize,
    /// Those that name the node.
    pub concerned: usize,
    /// Messages about replicas, to and from other storage nodes.
    pub messages: usize,
    /// Messages to the viewleaders. Heartbeats don't count.
    pub reports: usize,
}

/// What the viewleaders had to do since the last death.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ViewleaderCosts {
    /// Commands that they have committed.
    pub commands: usize,
    /// Computing time of all members.
    pub time: Duration,
}

/// The records of a partition to which nobody has written.
struct NoRecords;

impl State for NoRecords {
    fn get(&self, _: Generation, _: &RecordKey) -> Result<Option<Record>, StateDamaged> {
        Ok(None)
    }

    fn list(&self, _: Generation, _: RecordKind) -> Result<Vec<(Bytes, Record)>, StateDamaged> {
        Ok(Vec::new())
    }
}

struct Envelope {
    from: NodeId,
    to: NodeId,
    partition: PartitionId,
    message: Message,
}

struct StorageNode {
    id: NodeId,
    accepted_at: Epoch,
    view: Arc<View>,
    /// The same view, as the leader keeps it to find out what has changed since.
    sent: Arc<View>,
    replicas: BTreeMap<PartitionId, Replica>,
    /// What the next heartbeat reports.
    serving: Vec<Serving>,
    costs: NodeCosts,
}

impl StorageNode {
    fn learn(&mut self, delta: &ViewDelta, in_flight: &mut VecDeque<Envelope>) {
        let mut view = View::clone(&self.view);
        view.apply(delta).expect("each node gets the difference to its own view");
        self.view = Arc::new(view);
        self.costs.views += 1;
        self.costs.configurations += delta.configurations.len();
        for (partition, configuration) in &delta.configurations {
            let is_named = configuration.names(self.id);
            self.costs.concerned += usize::from(is_named);
            if is_named && !self.replicas.contains_key(partition) {
                let settings = Settings::default();
                let replica = Replica::new(self.id, *partition, self.accepted_at, settings, Recovered::default());
                self.replicas.insert(*partition, replica.expect("there is nothing to decode"));
            }
            let event = replcore::Event::View { epoch: delta.to, configuration: configuration.clone() };
            self.step(*partition, event, in_flight);
        }
    }

    fn step(&mut self, partition: PartitionId, event: replcore::Event, in_flight: &mut VecDeque<Envelope>) {
        use replcore::{Effect, Event};
        let Some(replica) = self.replicas.get_mut(&partition) else { return };
        let mut events = VecDeque::from([event, Event::Flush]);
        while let Some(event) = events.pop_front() {
            let mut effects = Vec::new();
            replica.step(event, &NoRecords, &mut effects);
            let mut persisted = None;
            for effect in effects {
                match effect {
                    Effect::Persist { index, .. } => persisted = Some(index),
                    Effect::Send { to, message } => {
                        in_flight.push_back(Envelope { from: self.id, to, partition, message });
                    }
                    Effect::Serving { term } => {
                        let term = term.unwrap_or_default();
                        self.serving.push(Serving { partition, term, ..Serving::default() });
                    }
                    Effect::ScanState { handle, .. } => {
                        let applied = replica.applied().seq;
                        events.push_back(Event::Scanned { handle, applied, records: Vec::new(), ended: true });
                    }
                    Effect::ReportActivated { .. }
                    | Effect::ReportStuck { .. }
                    | Effect::ReportDamaged
                    | Effect::WantView => self.costs.reports += 1,
                    // Without clients, there is no data.
                    _ => {}
                }
            }
            if let Some(through) = persisted {
                events.extend([Event::Persisted { through }, Event::Flush]);
            }
            if let Some(apply) = replica.take_apply() {
                events.push_back(Event::Applied { generation: apply.generation, through: apply.through });
            }
        }
    }
}

/// A large cluster in which all partitions are served.
pub struct LargeCluster {
    stopwatch: Stopwatch,
    now_ms: u64,
    /// The replicated state of each viewleader, and the history that it derives from it. The first one leads.
    viewleaders: Vec<(ClusterState, History)>,
    leader: Leader,
    /// Nodes that the leader wants to have probed.
    probes: Vec<NodeId>,
    nodes: BTreeMap<NodeId, StorageNode>,
    in_flight: VecDeque<Envelope>,
    costs: ViewleaderCosts,
}

impl LargeCluster {
    /// # Panics
    /// If `partitions` is not a power of two.
    pub fn new(nodes: u32, partitions: u32, stopwatch: Stopwatch) -> LargeCluster {
        let bootstrap = Bootstrap {
            cluster: ClusterId(7),
            partition_count: PartitionCount::new(partitions).expect("a power of two"),
            replication: 3,
            expected_nodes: nodes,
        };
        let settings = LeaderSettings { node_timeout_ms: 1500, replace_after_ms: 600_000, bootstrap };
        let mut cluster = LargeCluster {
            stopwatch,
            now_ms: 0,
            viewleaders: (0..VIEWLEADERS).map(|_| Default::default()).collect(),
            leader: Leader::new(settings, 0),
            probes: Vec::new(),
            nodes: BTreeMap::new(),
            in_flight: VecDeque::new(),
            costs: ViewleaderCosts::default(),
        };
        cluster.viewleaders[0].1.begin_leading();
        cluster.lead(Event::Tick);
        for number in 1..=u64::from(nodes) {
            cluster.register(number);
        }
        // Until the primaries are balanced.
        cluster.run_for(10_000);
        cluster
    }

    fn register(&mut self, number: u64) {
        let registration = Registration {
            cluster: ClusterId::NONE,
            node: None,
            incarnation: Incarnation(1),
            nonce: BootNonce(number),
            address: format!("node{number}:1"),
            http_address: String::new(),
            zone: format!("z{}", number % ZONES),
            weight: 100,
            highest_epoch: Epoch(0),
            highest_promised: Term(0),
        };
        let done = self.commit(&Command::Register(registration));
        let Done::Registered { node: id, accepted_at } = done else { panic!("a registration leads to {done:?}") };
        let view = self.view().clone();
        let node = StorageNode {
            id,
            accepted_at,
            sent: view.clone(),
            view,
            replicas: BTreeMap::new(),
            serving: Vec::new(),
            costs: NodeCosts::default(),
        };
        self.nodes.insert(id, node);
        self.lead(Event::Registered { node: id, restarted: false });
    }

    fn view(&self) -> &Arc<View> {
        self.viewleaders[0].0.view().expect("the leader creates the cluster first")
    }

    /// Counts the time of what viewleaders do.
    fn timed<T>(&mut self, work: impl FnOnce(&mut LargeCluster) -> T) -> T {
        let began = (self.stopwatch)();
        let result = work(self);
        self.costs.time += (self.stopwatch)().saturating_sub(began);
        result
    }

    /// Gives the leader an event, and carries out what it wants.
    fn lead(&mut self, event: Event) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let step = |it: &mut LargeCluster| it.leader.step(it.now_ms, event, &it.viewleaders[0].0);
            for effect in self.timed(step) {
                match effect {
                    Effect::Propose(command) => {
                        self.commit(&command);
                        self.publish();
                        events.extend([Event::Changed, Event::Settled]);
                    }
                    Effect::Probe { node, .. } => self.probes.push(node),
                }
            }
        }
    }

    fn commit(&mut self, command: &Command) -> Done {
        self.costs.commands += 1;
        self.timed(|it| {
            let mut outcome = None;
            for (state, history) in &mut it.viewleaders {
                outcome = Some(state.apply(command));
                state.view().into_iter().for_each(|view| history.observe(it.now_ms, view));
            }
            outcome.expect("there are viewleaders").expect("nothing else changes the view meanwhile")
        })
    }

    /// Sends every node what has changed since its view. Before the first partition map, nothing concerns them.
    fn publish(&mut self) {
        let view = self.view().clone();
        if !view.has_map() {
            return;
        }
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            let delta = self.timed(|it| view.delta_from(&it.nodes[&id].sent));
            if let Some(node) = self.nodes.get_mut(&id) {
                node.sent = view.clone();
                node.learn(&delta, &mut self.in_flight);
            }
        }
        self.deliver();
    }

    fn deliver(&mut self) {
        while let Some(Envelope { from, to, partition, message }) = self.in_flight.pop_front() {
            if let Some(sender) = self.nodes.get_mut(&from) {
                sender.costs.messages += 1;
            }
            if let Some(receiver) = self.nodes.get_mut(&to) {
                receiver.costs.messages += 1;
                receiver.step(partition, replcore::Event::Message { from, message }, &mut self.in_flight);
            }
        }
    }

    fn send_heartbeats(&mut self) {
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            let Some(node) = self.nodes.get_mut(&id) else { continue };
            let report = NodeReport { epoch: node.view.epoch, ..NodeReport::default() };
            let serving = std::mem::take(&mut node.serving);
            let heartbeat = Heartbeat { report, serving, ..Heartbeat::default() };
            if !heartbeat.serving.is_empty() {
                self.timed(|it| it.viewleaders[0].1.heard(it.now_ms, &heartbeat));
            }
            self.lead(Event::Heartbeat(id, heartbeat));
        }
    }

    /// Lets time pass.
    pub fn run_for(&mut self, ms: u64) {
        let end_ms = self.now_ms + ms;
        while self.now_ms < end_ms {
            self.now_ms += TICK_MS;
            if self.now_ms.is_multiple_of(HEARTBEAT_MS) {
                self.send_heartbeats();
            }
            self.lead(Event::Tick);
            self.answer_probes();
        }
    }

    fn answer_probes(&mut self) {
        for node in std::mem::take(&mut self.probes) {
            self.lead(Event::Probed { node, refused: !self.nodes.contains_key(&node) });
        }
    }

    /// Ends a node's process. All costs are counted from here on.
    pub fn kill(&mut self, dead: NodeId) {
        self.nodes.remove(&dead);
        self.reset_costs();
        self.lead(Event::SessionEnded(dead));
        // Every other node loses its connection, and says so before the leader has found out by itself.
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            if let Some(node) = self.nodes.get_mut(&id) {
                node.costs.reports += 1;
                for partition in node.replicas.keys().copied().collect::<Vec<_>>() {
                    node.step(partition, replcore::Event::PeerDown { peer: dead }, &mut self.in_flight);
                }
            }
            self.lead(Event::Suspect(dead));
        }
        self.answer_probes();
    }

    /// Counts all costs from here on.
    pub fn reset_costs(&mut self) {
        self.costs = ViewleaderCosts::default();
        self.nodes.values_mut().for_each(|node| node.costs = NodeCosts::default());
    }

    /// The costs of all viewleaders together.
    pub fn viewleader_costs(&self) -> ViewleaderCosts {
        self.costs
    }

    /// The costs of each living node.
    pub fn node_costs(&self) -> impl Iterator<Item = (NodeId, NodeCosts)> + '_ {
        self.nodes.iter().map(|(id, node)| (*id, node.costs))
    }

    /// The number of partitions without a serving primary.
    pub fn not_serving(&self) -> usize {
        partition_health::check(&self.viewleaders[0].0, self.leader.heartbeats()).not_serving.len()
    }
}
