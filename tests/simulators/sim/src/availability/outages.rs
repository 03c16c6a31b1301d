//! What is wrong with each machine and with the viewleaders, and until when.

use super::majority::{has_majority, members};
use crate::event_queue::{MS, Micros, SECOND};
use crate::events::{Fault, ViewleaderEvent, WorldEvent};
use crate::network::Endpoint;
use crate::world::World;
use types::NodeId;

const NEVER: Micros = Micros::MAX;
/// A narrow link has so many times less bandwidth.
pub(super) const NARROWING: u64 = 100;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// The process dies, and its port refuses connections.
    Crash,
    /// The process dies, and its machine is silent.
    PowerLoss,
    Pause,
    /// The process runs, and reaches no other server.
    Isolation,
    /// It reaches the viewleaders, but no storage node.
    Firewall,
    /// Data reaches it very slowly.
    NarrowLink,
}

impl Kind {
    pub(super) const ALL: [Kind; 6] =
        [Kind::Crash, Kind::PowerLoss, Kind::Pause, Kind::Isolation, Kind::Firewall, Kind::NarrowLink];

    fn cuts_peers(self) -> bool {
        matches!(self, Kind::PowerLoss | Kind::Isolation | Kind::Firewall)
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Machine {
    /// With the time of its end.
    outage: Option<(Kind, Micros)>,
    /// When its last outage began. After a narrow link, this is when its queue is empty.
    failed_at: Micros,
    /// When an outage last began or ended.
    changed_at: Micros,
}

#[derive(Debug)]
pub(super) struct Outages {
    machines: Vec<Machine>,
    /// When the present leader was elected, or the next one will be.
    pub(super) elected_at: Micros,
    /// Until when the last member of the group is down.
    pub(super) member_down_until: Micros,
}

impl Outages {
    pub(super) fn new(machines: usize) -> Outages {
        Outages { machines: vec![Machine::default(); machines], elected_at: 0, member_down_until: 0 }
    }

    pub(super) fn kind(&self, machine: usize) -> Option<Kind> {
        self.machines[machine].outage.map(|(kind, _)| kind)
    }

    pub(super) fn failed_at(&self, machine: usize) -> Micros {
        self.machines[machine].failed_at
    }

    pub(super) fn changed_at(&self, machine: usize) -> Micros {
        self.machines[machine].changed_at
    }

    /// Since when no machine has had an outage, and the leader has stayed.
    pub(super) fn calm_since(&self) -> Option<Micros> {
        let changed_at = self.machines.iter().map(|machine| machine.changed_at).fold(self.elected_at, Micros::max);
        self.machines.iter().all(|machine| machine.outage.is_none()).then_some(changed_at)
    }

    /// Does nothing if the machine has an outage already, or has never run a node.
    pub(super) fn begin(&mut self, world: &mut World, machine: usize, kind: Kind, lasts: Micros) {
        if self.kind(machine).is_some() || !world.nodes[machine].is_accepted() {
            return;
        }
        let now = world.ctx.now;
        world.ctx.trace.note(now, &[], || format!("outage: {kind:?} of machine {machine}, for {} ms", lasts / MS));
        let cut = Fault::Cut(self.links(machine, kind));
        self.machines[machine] = Machine { outage: Some((kind, now + lasts)), failed_at: now, changed_at: now };
        match kind {
            Kind::Crash => cause(world, [Fault::Crash(machine)]),
            Kind::PowerLoss => cause(world, [cut, Fault::Crash(machine)]),
            Kind::Pause => cause(world, [Fault::Pause(machine)]),
            Kind::Isolation | Kind::Firewall => cause(world, [cut]),
            Kind::NarrowLink => world.ctx.network.narrow(Endpoint::Node(machine), NARROWING),
        }
    }

    pub(super) fn end(&mut self, world: &mut World, machine: usize) {
        let Some((kind, _)) = self.machines[machine].outage.take() else { return };
        let now = world.ctx.now;
        world.ctx.trace.note(now, &[], || format!("outage: {kind:?} of machine {machine} is over"));
        self.machines[machine].changed_at = now;
        let mend = Fault::Mend(self.links(machine, kind));
        match kind {
            Kind::Crash => cause(world, [Fault::Restart(machine)]),
            Kind::PowerLoss => cause(world, [mend, Fault::Restart(machine)]),
            Kind::Pause => cause(world, [Fault::Resume(machine)]),
            Kind::Isolation | Kind::Firewall => cause(world, [mend]),
            Kind::NarrowLink => {
                world.ctx.network.narrow(Endpoint::Node(machine), 1);
                // What is in the queue still moves at the old speed, and holds up everything behind it.
                let backlog = |from| world.ctx.network.backlog(now, (Endpoint::Node(from), Endpoint::Node(machine)));
                self.machines[machine].failed_at = now + (0..self.machines.len()).map(backlog).max().unwrap_or(0);
            }
        }
    }

    pub(super) fn end_due(&mut self, world: &mut World) {
        for machine in 0..self.machines.len() {
            if self.machines[machine].outage.is_some_and(|(_, until)| until <= world.ctx.now) {
                self.end(world, machine);
            }
        }
    }

    /// The links that an outage of this kind cuts, without those that another outage cuts too.
    fn links(&self, machine: usize, kind: Kind) -> Vec<(Endpoint, Endpoint)> {
        let is_peer = |other: &usize| *other != machine && !self.kind(*other).is_some_and(Kind::cuts_peers);
        let peers = (0..self.machines.len()).filter(is_peer).map(Endpoint::Node);
        let others = peers.chain((kind != Kind::Firewall).then_some(Endpoint::Viewleaders));
        others.flat_map(|other| [(Endpoint::Node(machine), other), (other, Endpoint::Node(machine))]).collect()
    }

    pub(super) fn change_leader(&mut self, world: &mut World) {
        if world.viewleaders.has_leader() {
            let election = world.ctx.between(300 * MS, SECOND);
            self.elected_at = world.ctx.now + election;
            world.ctx.after(election, WorldEvent::Viewleaders(ViewleaderEvent::NewLeader));
            cause(world, [Fault::LoseLeader]);
        }
    }

    /// Repairs random machines until each partition has a majority. The other outages never end.
    pub(super) fn make_lasting(&mut self, world: &mut World) {
        let configurations = world.viewleaders.view().map(|view| view.configurations.clone());
        for configuration in configurations.iter().flatten() {
            loop {
                let machine = |node: NodeId| world.ctx.machine_of.get(&node).copied();
                let is_out = |at: &usize| self.kind(*at).is_some();
                let out: Vec<usize> = members(configuration).filter_map(machine).filter(is_out).collect();
                let is_repaired = has_majority(configuration, |node| machine(node).is_some_and(|at| !is_out(&at)));
                match world.ctx.random.pick(&out) {
                    Some(machine) if !is_repaired => self.end(world, machine),
                    _ => break,
                }
            }
        }
        self.machines.iter_mut().filter_map(|machine| machine.outage.as_mut()).for_each(|(_, until)| *until = NEVER);
    }
}

pub(super) fn cause(world: &mut World, faults: impl IntoIterator<Item = Fault>) {
    for fault in faults {
        fault.handle(&mut world.ctx, &mut world.nodes, &mut world.viewleaders);
    }
}
