//! One simulated cluster, from its start until it has settled after the last fault.

use crate::checker::{self, Checked};
use crate::client::Client;
use crate::context::{Context, Counts};
use crate::crash_trap::CrashTrap;
use crate::event_queue::{BEYOND_THE_END, MS, Micros};
use crate::events::{Fault, ViewleaderEvent, WorldEvent};
use crate::faults;
use crate::invariants::Violation;
use crate::node::Node;
use crate::plan::{Plan, Scenario};
use crate::random::Random;
use crate::readers::Reader;
use crate::remains;
use crate::settled::{self, Unsettled};
use crate::trace::{Trace, TraceDetail};
use crate::viewleaders::Viewleaders;
use bytes::Bytes;

/// Nodes register and get the first partition map before anything goes wrong.
pub(crate) const QUIET_START: Micros = 400 * MS;
/// How often to check whether the cluster has settled.
const LOOK_EVERY: Micros = 20 * MS;
/// A cluster that needs more events is busy without making progress.
const EVENTS_MAX: u64 = 5_000_000;
/// How many steps the linearizability check may take for one key.
const CHECK_STEPS_MAX: u64 = 300_000;

/// The result of one seed.
#[derive(Clone, Debug)]
pub struct Report {
    pub seed: u64,
    pub scenario: Scenario,
    /// The first thing that went wrong.
    pub violation: Option<Violation>,
    /// Equal if two runs went through exactly the same events.
    pub hash: u64,
    /// The lines that `TraceDetail` asked for.
    pub trace: Vec<String>,
    pub counts: Counts,
    /// What the linearizability check looked at; nothing if an invariant was violated before.
    pub checked: Checked,
}

pub(crate) struct World {
    pub(crate) ctx: Context,
    pub(crate) nodes: Vec<Node>,
    pub(crate) viewleaders: Viewleaders,
    clients: Vec<Client>,
    readers: Vec<Reader>,
    finished: bool,
}

/// Runs one seed. A process dies where the trap says.
pub(crate) fn run_trapped(
    seed: u64,
    scenario: Option<Scenario>,
    detail: TraceDetail,
    trap: CrashTrap,
) -> (Report, CrashTrap) {
    let mut random = Random::new(seed);
    let plan = Plan::draw(&mut random, scenario).with_options_of(seed);
    let scenario = plan.scenario;
    let mut world = World::new(random, plan, detail);
    world.ctx.trap = trap;
    world.ctx.after(QUIET_START, WorldEvent::NextFault);
    world.ctx.after(QUIET_START + world.ctx.plan.busy, WorldEvent::Heal);
    world.run();
    let trap = std::mem::take(&mut world.ctx.trap);
    (world.report(seed, scenario), trap)
}

impl World {
    pub(crate) fn new(random: Random, plan: Plan, detail: TraceDetail) -> World {
        let mut ctx = Context::new(random, plan, Trace::new(detail));
        let numbers = [ctx.plan.nodes as u64, ctx.plan.partitions.into(), ctx.plan.clients as u64];
        let plan = ctx.plan.clone();
        ctx.trace.note(0, &numbers, || format!("{plan:?}"));
        let viewleaders = Viewleaders::new(&mut ctx);
        let mut nodes: Vec<Node> = (0..ctx.plan.nodes).map(|place| Node::new(place, &mut ctx)).collect();
        let founders = ctx.plan.founders;
        for node in &mut nodes[..founders] {
            node.start(&mut ctx);
        }
        let clients: Vec<Client> = (0..ctx.plan.clients).map(|number| Client::new(number, &mut ctx)).collect();
        for client in 0..clients.len() {
            let delay = ctx.between(QUIET_START / 2, QUIET_START);
            ctx.after(delay, WorldEvent::Client { client, what: crate::events::ClientTimer::Next });
        }
        let readers = Reader::all(&mut ctx);
        for reader in 0..readers.len() {
            let delay = ctx.between(QUIET_START / 2, QUIET_START);
            ctx.after(delay, WorldEvent::Reader(reader));
        }
        World { ctx, nodes, viewleaders, clients, readers, finished: false }
    }

    /// Until the cluster has settled after [`WorldEvent::Heal`], or something is wrong.
    pub(crate) fn run(&mut self) {
        let events_max = self.ctx.counts.events + EVENTS_MAX;
        while !self.finished && self.ctx.invariants.violation().is_none() {
            let Some(event) = self.ctx.next() else { return };
            if self.ctx.counts.events > events_max {
                let what = format!("not settled after {EVENTS_MAX} events: {:?}", self.unsettled());
                self.ctx.invariants.violated("settled", what);
            }
            self.handle(event);
        }
    }

    pub(crate) fn handle(&mut self, event: WorldEvent) {
        let World { ctx, nodes, viewleaders, clients, readers, .. } = self;
        match event {
            WorldEvent::Process { node, start, what } => nodes[node].handle(ctx, start, what),
            WorldEvent::Peer(envelope) => nodes[envelope.to].deliver(ctx, envelope),
            WorldEvent::Partition { to, incarnation, partition, message } => {
                nodes[to].deliver_between_partitions(ctx, incarnation, partition, message);
            }
            WorldEvent::ToViewleaders(what) => viewleaders.receive(ctx, what),
            WorldEvent::Viewleaders(what) => {
                // There is one leader at a time.
                let again = matches!(what, ViewleaderEvent::NewLeader) && viewleaders.has_leader();
                if !again {
                    viewleaders.handle(ctx, what);
                }
            }
            WorldEvent::Request { node, request } => nodes[node].request(ctx, request),
            WorldEvent::AskForReceipt { node, client, batch } => nodes[node].send_receipt(ctx, client, batch),
            WorldEvent::Receipt { client, receipt } => clients[client].receive_receipt(ctx, receipt),
            WorldEvent::Answered { client, number, attempt, answer } => match clients.get_mut(client) {
                Some(client) => client.receive(ctx, number, attempt, answer),
                // The writers of `availability` are neither. They have stopped before the world runs by itself.
                None => {
                    if let Some(reader) = readers.get_mut(client - ctx.plan.clients) {
                        reader.receive(ctx, number, answer);
                    }
                }
            },
            WorldEvent::Subscribe { node, subscription } => nodes[node].subscribe(ctx, subscription),
            WorldEvent::Fed { watcher, partition, number, after, fed } => {
                readers[watcher].fed(ctx, partition, number, after, &fed);
            }
            WorldEvent::Reader(reader) => readers[reader].handle(ctx, viewleaders.view()),
            WorldEvent::Client { client, what } => clients[client].handle(ctx, what, viewleaders.view()),
            WorldEvent::NextFault => self.next_fault(),
            WorldEvent::Fault(fault) => {
                // After the repair there is nothing left to undo.
                if !ctx.healed {
                    fault.handle(ctx, nodes, viewleaders);
                }
            }
            WorldEvent::Heal => {
                faults::heal(ctx, nodes, viewleaders);
                self.stop_clients();
                self.ctx.after(LOOK_EVERY, WorldEvent::Look);
            }
            WorldEvent::Look => self.look(),
        }
    }

    fn next_fault(&mut self) {
        if self.ctx.healed {
            return;
        }
        for fault in Fault::draw(&mut self.ctx) {
            fault.handle(&mut self.ctx, &mut self.nodes, &mut self.viewleaders);
        }
        let delay = self.ctx.between(MS, self.ctx.plan.fault_every);
        self.ctx.after(delay, WorldEvent::NextFault);
    }

    fn stop_clients(&mut self) {
        self.readers.iter_mut().for_each(Reader::stop);
        let count = self.clients.len();
        let mut to_read = vec![Vec::new(); count];
        for key in 0..self.ctx.plan.keys {
            to_read[key % count].push(Bytes::from(format!("k{key}")));
        }
        for (key, name) in self.ctx.plan.hot.iter().enumerate() {
            to_read[key % count].push(name.clone());
        }
        for (client, to_read) in self.clients.iter_mut().zip(to_read) {
            client.stop(&mut self.ctx, to_read);
        }
    }

    fn unsettled(&self) -> Result<(), Unsettled> {
        let view = self.viewleaders.view().filter(|view| view.has_map()).ok_or(Unsettled::NoView)?;
        if let Some(client) = self.clients.iter().position(|client| !client.is_done()) {
            return Err(Unsettled::Waiting { client });
        }
        let of_a_lease = self.ctx.key_places.first().filter(|(lease, _)| lease.0 * MS < BEYOND_THE_END);
        if let Some(partition) = self.ctx.invariants.expiring().or(of_a_lease.map(|it| it.1)) {
            return Err(Unsettled::Expiring(partition));
        }
        if let Some(partition) = self.readers.iter().find_map(|reader| reader.behind(&self.ctx)) {
            return Err(Unsettled::Watching { partition });
        }
        settled::check_nodes(view, &self.nodes, &self.ctx.disks, &self.ctx.machine_of)?;
        remains::check(&self.nodes, &self.ctx.disks, view).map_err(Unsettled::Remains)?;
        self.viewleaders.next_move(&self.ctx).map_or(Ok(()), |planned| Err(Unsettled::ToMove(planned)))
    }

    fn look(&mut self) {
        match self.unsettled() {
            Ok(()) if self.nodes.iter().all(Node::is_idle) => self.finished = true,
            Ok(()) => self.ctx.after(LOOK_EVERY, WorldEvent::Look),
            Err(unsettled) => {
                faults::tidy_up(&mut self.ctx, &self.viewleaders);
                let plan = &self.ctx.plan;
                if self.ctx.now > QUIET_START + plan.busy + plan.heal_max {
                    let waited = plan.heal_max / MS / 1000;
                    self.ctx.invariants.violated("settled", format!("{waited} s after the last fault, {unsettled}"));
                }
                self.ctx.after(LOOK_EVERY, WorldEvent::Look);
            }
        }
    }

    pub(crate) fn report(self, seed: u64, scenario: Scenario) -> Report {
        let World { mut ctx, clients, readers, .. } = self;
        let mut history: Vec<_> = clients
            .into_iter()
            .flat_map(|client| client.into_history(|request| ctx.invariants.was_done(request)))
            .collect();
        history.extend(readers.into_iter().flat_map(|reader| reader.history));
        let mut checked = Checked::default();
        if ctx.invariants.violation().is_none() {
            match checker::check(&history, CHECK_STEPS_MAX) {
                Ok(done) => checked = done,
                Err(rejection) => ctx.invariants.violated("linearizability", rejection.to_string()),
            }
        }
        let mut counts = ctx.counts;
        counts.entries = ctx.invariants.entries();
        Report {
            seed,
            scenario,
            violation: ctx.invariants.violation().cloned(),
            hash: ctx.trace.hash(),
            trace: ctx.trace.into_lines(),
            counts,
            checked,
        }
    }
}
