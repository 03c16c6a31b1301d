//! The second kind of run: how long do clients wait, and does `status` tell the truth?
//!
//! Nodes, viewleaders and invariants are those of the other runs. But here the timers are those of production, there are up to
//! 30 nodes in zones, and data takes time to copy. A run has four phases:
//!
//! 1. Writers fill partitions of unequal size, and keep writing.
//! 2. Outages begin and end, leaders change, and an operator adds and drains nodes.
//! 3. A majority of each partition is repaired. All other outages stay, and the moves must end all the same.
//! 4. Everything is repaired, and all replicas must become equal.
//!
//! The judges know the true state of the world, and look at it throughout the first three phases:
//!
//! | Judge | Its promise |
//! | --- | --- |
//! | `service` | P59 (known cures): a partition with a working majority is served within a bounded time |
//! | `moves` | P60 (moves end): a move ends if it can, and is an alarm if it can't |
//! | `truth` | P56 (all right): each claim of the verdict holds |
//! | `memory` | P62 (lasting knowledge): a new leader knows what the last one has said |
//! | `zones` | P64 (zones): no move gives up the safety of zones, and `status` claims it only if it is there |
//! | `harm` | where doing nothing would keep serving, the cluster's own action doesn't stop that |
//! | `lines` | P78 (slow is not dead), P79 (far nodes): the same on thin and long lines, which some seeds have before the outages |
//! | `refill` | P109 (refills): the same for a machine that returns behind a thin line, which other seeds have instead |
//! | `relief` | P82 (relief): in the end, new nodes have relieved full [`disks`], and only what doesn't fit waits |

mod disks;
mod fronts;
mod harm;
mod lines;
mod majority;
mod memory;
mod moves;
mod outages;
mod plan;
mod refill;
mod relief;
mod scene;
mod service;
mod troubles;
mod truth;
mod writers;
mod zones;

use crate::event_queue::{Micros, SECOND};
use crate::events::{ToViewleaders, WorldEvent};
use crate::plan::Scenario;
use crate::random::Random;
use crate::trace::TraceDetail;
use crate::world::{Report, World};
use disks::Disks;
use fronts::Fronts;
use lines::Lines;
use outages::Outages;
use plan::Load;
use refill::Refill;
use scene::{Finding, Scene};
use troubles::Troubles;
use types::{Configure, Operation};
use writers::{STEP, Writers};

/// After how many steps of the writers the judges look.
const STEPS_PER_LOOK: u64 = 10;
/// The outages that stay must last at least this long, and no move may have run for the second time.
const LASTING_MIN: Micros = 15 * SECOND;
const QUIET_MIN: Micros = 3 * SECOND;
/// No plan needs more time for all its moves, and no cluster for its first data.
const PHASE_MAX: Micros = 900 * SECOND;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Filling,
    /// Only some seeds have one of these two.
    Lines(Lines),
    Refill(Refill),
    Troubled,
    Lasting,
    Over,
}

#[derive(Default)]
struct Judges {
    service: service::Service,
    moves: moves::Moves,
    truth: truth::Truth,
    memory: memory::Memory,
    zones: zones::Zones,
    harm: harm::Harm,
    relief: relief::Relief,
}

struct Run {
    world: World,
    load: Load,
    outages: Outages,
    troubles: Troubles,
    /// `None` if the disks never fill up.
    disks: Option<Disks>,
    writers: Writers,
    fronts: Fronts,
    judges: Judges,
    has_bad_lines: bool,
    has_refill: bool,
    phase: Phase,
    phase_began: Micros,
}

pub(crate) fn run(seed: u64, detail: TraceDetail) -> Report {
    let mut random = Random::new(seed);
    let (mut plan, mut load) = plan::draw(&mut random);
    plan.without_zone = (seed % 4 == 3).then_some((seed / 4) as usize % plan.nodes);
    let disks = (seed % 7 == 4).then(|| Disks::draw(&mut random, &mut plan, &mut load));
    let (writers, outages) = (Writers::new(&load, plan.partition_count()), Outages::new(plan.nodes));
    let troubles = Troubles::draw(&mut random);
    let mut world = World::new(random, plan, detail);
    world.ctx.trace.note(0, &[], || format!("{load:?} {troubles:?} {disks:?}"));
    world.ctx.after(STEP, WorldEvent::Look);
    let (fronts, judges) = Default::default();
    let has_bad_lines = seed % 3 == 2 && disks.is_none();
    let has_refill = seed % 3 == 1 && disks.is_none();
    let mut run = Run {
        world,
        load,
        outages,
        troubles,
        disks,
        writers,
        fronts,
        judges,
        has_bad_lines,
        has_refill,
        phase: Phase::Filling,
        phase_began: 0,
    };
    while run.phase != Phase::Over && run.world.ctx.invariants.violation().is_none() {
        match run.world.ctx.next() {
            Some(WorldEvent::Look) => run.step(),
            Some(WorldEvent::Answered { client, number, answer, .. }) => {
                run.writers.receive(&mut run.world, &run.outages, (client, number), &answer);
            }
            Some(event) => run.world.handle(event),
            None => break,
        }
    }
    run.settle().report(seed, Scenario::Availability)
}

fn set_rate(world: &mut World, bytes_per_second: u64) {
    let configure = Configure { fill_bytes_per_second: Some(bytes_per_second), ..Configure::default() };
    world.ctx.after(0, WorldEvent::ToViewleaders(ToViewleaders::Operate(Operation::Configure(configure))));
}

impl Run {
    fn step(&mut self) {
        self.writers.step(&mut self.world, &self.outages);
        let scene = Scene { world: &self.world, load: &self.load, outages: &self.outages, writers: &self.writers };
        let finding = self.judges.service.look_at_transactions(scene);
        self.note("transactions", finding);
        if (self.world.ctx.now / STEP).is_multiple_of(STEPS_PER_LOOK) {
            self.judge();
            self.fronts.report(&mut self.world);
            self.outages.end_due(&mut self.world);
            self.advance_phase();
        }
        if self.phase != Phase::Over {
            self.world.ctx.after(STEP, WorldEvent::Look);
        }
    }

    fn judge(&mut self) {
        let scene = Scene { world: &self.world, load: &self.load, outages: &self.outages, writers: &self.writers };
        let status = truth::Status::ask(scene);
        let Judges { service, moves, truth, memory, zones, harm, .. } = &mut self.judges;
        let findings = [
            ("service", service.look(scene)),
            ("moves", moves.look(scene, status.as_ref())),
            ("truth", truth.look(scene, status.as_ref())),
            ("zones", zones.look(scene, status.as_ref())),
            ("harm", harm.look(scene)),
            ("memory", memory.look(scene, status.as_ref(), &self.fronts)),
        ];
        let (now, said) = (scene.now(), status.map(|status| status.verdict));
        self.world.ctx.trace.note(now, &[], || format!("status: {said:?}"));
        findings.into_iter().for_each(|(judge, finding)| self.note(judge, finding));
    }

    fn scene(&self) -> Scene<'_> {
        Scene { world: &self.world, load: &self.load, outages: &self.outages, writers: &self.writers }
    }

    fn note(&mut self, judge: &'static str, finding: Finding) {
        if let Err(what) = finding {
            self.world.ctx.invariants.violated(judge, what);
        }
    }

    fn advance_phase(&mut self) {
        let now = self.world.ctx.now;
        let lasted = now - self.phase_began;
        let next = match self.phase {
            Phase::Filling
                if self.writers.have_filled()
                    && (self.disks.is_none() || disks::have_all_keys(&self.world, &self.load)) =>
            {
                set_rate(&mut self.world, self.load.rate);
                if let Some(disks) = &mut self.disks {
                    disks.limit(&mut self.world);
                    self.judges.relief = relief::Relief::before(self.scene());
                }
                let lines = self.has_bad_lines.then(|| Lines::begin(&mut self.world, &self.load, &self.writers));
                let refill = self.has_refill.then(|| Refill::begin(&mut self.world, &self.load, &mut self.outages));
                lines.flatten().map(Phase::Lines).or(refill.flatten().map(Phase::Refill)).unwrap_or(Phase::Troubled)
            }
            Phase::Lines(lines) if !lines.are_over(now) => {
                let finding = lines.step(&mut self.world, &self.writers);
                return self.note("lines", finding);
            }
            Phase::Refill(mut refill) if !refill.is_over() => {
                let finding = refill.step(&mut self.world, &self.load);
                self.phase = Phase::Refill(refill);
                return self.note("refill", finding);
            }
            Phase::Lines(_) | Phase::Refill(_) => Phase::Troubled,
            Phase::Troubled if lasted < self.world.ctx.plan.busy => {
                if let Some(disks) = &mut self.disks {
                    disks.act(lasted, &mut self.world, &mut self.outages, &mut self.writers);
                }
                if self.disks.as_ref().is_none_or(|disks| disks.has_troubles) {
                    self.troubles.cause(&mut self.world, &mut self.outages, &mut self.fronts, &self.writers);
                }
                return;
            }
            Phase::Troubled => {
                self.outages.make_lasting(&mut self.world);
                Phase::Lasting
            }
            Phase::Lasting if lasted >= LASTING_MIN && self.is_quiet() => {
                if let Some(disks) = self.disks.as_ref().filter(|disks| !disks.has_troubles) {
                    self.note("relief", self.judges.relief.after(self.scene(), disks.story));
                }
                Phase::Over
            }
            phase if lasted > PHASE_MAX => return self.note("moves", Err(format!("the phase {phase:?} never ends"))),
            _ => return,
        };
        self.world.ctx.trace.note(now, &[], || format!("phase: {next:?}"));
        (self.phase, self.phase_began) = (next, now);
    }

    /// Whether nothing is left for the judges to wait for.
    fn is_quiet(&self) -> bool {
        let now = self.world.ctx.now;
        now >= self.judges.moves.last_busy() + QUIET_MIN && !self.judges.service.is_waiting()
    }

    /// Repairs everything. The world then checks that all replicas become equal.
    fn settle(mut self) -> World {
        set_rate(&mut self.world, 0);
        self.world.ctx.plan.busy = self.world.ctx.now;
        self.world.ctx.after(0, WorldEvent::Heal);
        self.world.run();
        self.world
    }
}
