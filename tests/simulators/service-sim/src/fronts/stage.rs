//! What all parts of a run with fronts share.

use crate::process::{Machine, Process, Route};
use crate::store::{Cluster, connect};
use crate::world::{Shared, World};
use daemon::Failure;
use etcd_front::{Duties, FrontCore, Name, Namespaces};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tls::Holder;
use tokio::time::Instant;

/// What the namespaces may take together in a run in which memory is short.
pub(super) const CONTENTS_BYTES: u64 = 384 << 10;
/// The program takes 32 MiB, and traffic a quarter of the rest.
const SHORT_MEMORY_BYTES: u64 = (32 << 20) + CONTENTS_BYTES / 3 * 4;

pub(super) fn name(text: &str) -> Name {
    text.parse().expect("it is a name")
}

#[derive(Clone, Debug)]
pub(super) struct Credentials {
    pub(super) holder: Holder,
    pub(super) customer: u64,
}

/// A name, which one customer after the other has.
pub(super) struct Tenant {
    pub(super) name: Name,
    /// All that were ever issued.
    pub(super) credentials: RefCell<Vec<Credentials>>,
    /// It is odd while the operator replaces the history, and then even again.
    pub(super) era: Cell<u64>,
    pub(super) checkpoints: Cell<u64>,
    /// Its clients stay away for up to this long.
    pub(super) pause_max: Duration,
}

impl Tenant {
    pub(super) fn era(&self) -> Option<u64> {
        Some(self.era.get()).filter(|era| era.is_multiple_of(2))
    }
}

struct Front {
    machine: Shared<Machine>,
    running: Option<(Arc<FrontCore>, Process<Failure>)>,
    starts: u64,
    /// When it was last started, cut off or connected again.
    changed_at: Instant,
}

/// The troubles of the whole store so far.
#[derive(Clone, Copy)]
pub(super) struct Past {
    /// Times in which it takes no writes.
    pub(super) outages: u64,
    /// Without the outage that is under way.
    pub(super) down: Duration,
    pub(super) down_since: Option<Instant>,
    /// Since when it doesn't even answer reads.
    pub(super) silent_since: Option<Instant>,
    pub(super) losses: u64,
    pub(super) lost_at: Option<Instant>,
    /// Of any front.
    pub(super) interruptions: u64,
    pub(super) changed_at: Instant,
}

pub(super) struct Stage {
    pub(super) world: World,
    pub(super) cluster: Shared<Cluster>,
    /// As the operator reaches them.
    pub(super) namespaces: Namespaces,
    pub(super) tenants: Vec<Tenant>,
    pub(super) duties: Duties,
    pub(super) past: Cell<Past>,
    /// Whose data the operator has deliberately given to whom.
    pub(super) gifts: RefCell<BTreeSet<(u64, u64)>>,
    /// All that the cluster's one user has had.
    pub(super) tokens: RefCell<Vec<client::Token>>,
    fronts: Vec<RefCell<Front>>,
    began: Instant,
    serial: Cell<u64>,
}

impl Stage {
    pub(super) fn new(world: World) -> Stage {
        let (cluster, began) = (Shared::new(Cluster::new(&world, 1 << world.between(0, 2), 3)), Instant::now());
        cluster.lock().expires_keys = false;
        let seconds = |choices: [u64; 3]| Duration::from_secs(world.pick(choices).unwrap_or_default());
        let tenant = |text| Tenant {
            name: name(text),
            credentials: RefCell::default(),
            era: Cell::new(0),
            checkpoints: Cell::new(0),
            pause_max: seconds([6, 30, 80]),
        };
        let front = || Front { machine: Shared::default(), running: None, starts: 0, changed_at: began };
        let duties = Duties {
            with_ports: vec![name("port")],
            unload_after: Some(seconds([1, 4, 60])),
            memory_bytes: world.chance(250).then_some(SHORT_MEMORY_BYTES),
        };
        let past = Past {
            outages: 0,
            down: Duration::ZERO,
            down_since: None,
            silent_since: None,
            losses: 0,
            lost_at: None,
            interruptions: 0,
            changed_at: began,
        };
        let stage = Stage {
            namespaces: Namespaces::new(connect(&world, &cluster, &Shared::default())),
            tenants: ["a", "b", "c"].map(tenant).into(),
            fronts: (0..world.between(2, 3)).map(|_| front().into()).collect(),
            past: past.into(),
            gifts: RefCell::default(),
            tokens: RefCell::default(),
            serial: Cell::new(0),
            world,
            cluster,
            duties,
            began,
        };
        stage.world.trace(format_args!(
            "{} fronts, unloading after {:?}, memory {:?}",
            stage.fronts(),
            stage.duties.unload_after,
            stage.duties.memory_bytes
        ));
        (0..stage.fronts()).for_each(|front| stage.start(front));
        stage
    }

    /// Orders events, even within one instant.
    pub(super) fn serial(&self) -> u64 {
        self.serial.replace(self.serial.get() + 1)
    }

    pub(super) fn fronts(&self) -> usize {
        self.fronts.len()
    }

    pub(super) fn any_front(&self) -> usize {
        self.world.between(0, self.fronts() as u64 - 1) as usize
    }

    pub(super) fn front_core(&self, front: usize) -> Option<Arc<FrontCore>> {
        self.fronts[front].borrow().running.as_ref().map(|(front_core, _)| front_core.clone())
    }

    /// Tells one process of a front from the next. `None` while none runs.
    pub(super) fn process(&self, front: usize) -> Option<u64> {
        let front = self.fronts[front].borrow();
        front.running.as_ref().map(|_| front.starts)
    }

    pub(super) fn start(&self, front: usize) {
        let front = &mut *self.fronts[front].borrow_mut();
        if front.running.is_none() {
            let route = front.machine.lock().route;
            front.machine = Shared::default();
            front.machine.lock().route = route;
            let (front_core, upkeep) =
                FrontCore::new(connect(&self.world, &self.cluster, &front.machine), self.duties.clone());
            front.running = Some((front_core, Process::start(&front.machine, upkeep)));
            (front.starts, front.changed_at) = (front.starts + 1, Instant::now());
        }
    }

    /// The route stays when the front starts again.
    pub(super) fn set_route(&self, front: usize, route: Route) {
        self.fronts[front].borrow().machine.lock().route = Some(route);
    }

    /// What clients still hold of it never reaches the store again.
    pub(super) fn kill(&self, front: usize) {
        self.set_cut_off(front, true);
        self.fronts[front].borrow_mut().running = None;
    }

    pub(super) fn set_cut_off(&self, front: usize, is_cut_off: bool) {
        let front = &mut *self.fronts[front].borrow_mut();
        if front.running.is_some() {
            (front.machine.lock().is_cut_off, front.changed_at) = (is_cut_off, Instant::now());
            self.past.update(|past| Past { interruptions: past.interruptions + 1, ..past });
        }
    }

    /// Each fault of the store begins and ends here.
    pub(super) fn disturb_store(&self, change: impl FnOnce(&mut Cluster)) {
        let (cluster, mut past) = (&mut *self.cluster.lock(), self.past.get());
        change(cluster);
        past.silent_since = (cluster.outages > 0).then(|| past.silent_since.unwrap_or_else(Instant::now));
        if cluster.outages + cluster.full_disks == 0 {
            past.down += past.down_since.take().map(|since| since.elapsed()).unwrap_or_default();
        } else if past.down_since.is_none() {
            (past.down_since, past.outages) = (Some(Instant::now()), past.outages + 1);
        }
        self.past.set(Past { changed_at: Instant::now(), ..past });
    }

    /// For how long the store has been up, in all.
    pub(super) fn uptime(&self) -> Duration {
        let past = self.past.get();
        (past.down_since.unwrap_or_else(Instant::now) - self.began).saturating_sub(past.down)
    }

    pub(super) fn cut_off_for(&self, front: usize) -> Duration {
        let front = self.fronts[front].borrow();
        let own = front.machine.lock().is_cut_off.then_some(front.changed_at);
        own.into_iter().chain(self.past.get().silent_since).map(|since| since.elapsed()).max().unwrap_or_default()
    }

    /// For how long nothing has been wrong with a front or the store.
    pub(super) fn calm_for(&self, front: usize) -> Duration {
        let (front, cluster) = (self.fronts[front].borrow(), self.cluster.lock());
        let faults = cluster.outages + cluster.full_disks + cluster.delays + cluster.flakiness;
        let is_calm = faults == 0 && front.machine.lock().is_healthy();
        if is_calm { front.changed_at.max(self.past.get().changed_at).elapsed() } else { Duration::ZERO }
    }
}
