//! Explores a world until there are no more states.

use crate::replication::{REPLICATION_WORLDS, ReplicationWorld};
use crate::size::Size;
use crate::transactions::{TRANSACTION_WORLDS, TransactionWorld};
use crate::violation::Violation;
use stateright::{Checker, Expectation, HasDiscoveries, Model, UniformChooser};
use std::hash::Hash;
use std::time::{Duration, Instant};

/// Any of the worlds.
#[derive(Clone, Copy, Debug)]
pub enum World {
    Replication(ReplicationWorld),
    Transactions(TransactionWorld),
}

/// The result of an exploration.
#[derive(Clone, Debug)]
pub struct Explored {
    /// The number of different states.
    pub states: usize,
    /// The number of steps, including those that led to known states.
    pub steps: usize,
    /// The longest of all shortest paths to a state.
    pub depth: usize,
    pub took: Duration,
    /// Whether all states were explored.
    pub finished: bool,
    /// The first violation found.
    pub violation: Option<Counterexample>,
    /// Things that should be possible in this world but never happened. Then the world itself is wrong.
    pub impossible: Vec<&'static str>,
}

/// The steps that lead to a violation.
#[derive(Clone, Debug)]
pub struct Counterexample {
    pub property: &'static str,
    /// What was wrong in the last state.
    pub what: String,
    pub actions: Vec<String>,
}

impl World {
    pub fn all() -> impl Iterator<Item = World> {
        REPLICATION_WORLDS
            .iter()
            .copied()
            .map(World::Replication)
            .chain(TRANSACTION_WORLDS.iter().copied().map(World::Transactions))
    }

    pub fn named(name: &str) -> Option<World> {
        World::all().find(|world| world.name() == name)
    }

    /// The name on the command line.
    pub fn name(&self) -> &'static str {
        match self {
            World::Replication(world) => world.name,
            World::Transactions(world) => world.name,
        }
    }

    pub fn description(&self) -> &'static str {
        match self {
            World::Replication(world) => world.description,
            World::Transactions(world) => world.description,
        }
    }

    pub fn size(&self) -> Size {
        match self {
            World::Replication(world) => world.size,
            World::Transactions(world) => world.size,
        }
    }

    /// The same world, for code that is known to be wrong. The search is breadth-first, which finds the shortest way to
    /// the violation, and keeps messages that only correct code ignores.
    #[must_use]
    pub fn expecting_violation(self) -> World {
        match self {
            World::Replication(world) => World::Replication(ReplicationWorld { expect_violation: true, ..world }),
            World::Transactions(world) => World::Transactions(TransactionWorld { expect_violation: true, ..world }),
        }
    }

    /// Explores all states, until a property is violated or the time is over.
    pub fn explore(self, threads: usize, limit: Duration) -> Explored {
        let expects_violation = match self {
            World::Replication(world) => world.expect_violation,
            World::Transactions(world) => world.expect_violation,
        };
        let is_deep = self.size() != Size::Small && !expects_violation;
        self.search(if is_deep { Order::DepthFirst } else { Order::BreadthFirst }, threads, limit)
    }

    /// Takes random paths, until a property is violated or the time is over. An exploration that is cut short sees the same
    /// states each time, but each seed has other paths.
    pub fn walk(self, seed: u64, threads: usize, limit: Duration) -> Explored {
        self.search(Order::Random { seed }, threads, limit)
    }

    fn search(self, order: Order, threads: usize, limit: Duration) -> Explored {
        match self {
            World::Replication(world) => search(world, order, threads, limit, |state| state.history.violation.clone()),
            World::Transactions(world) => search(world, order, threads, limit, TransactionWorld::violation),
        }
    }
}

#[derive(Clone, Copy)]
enum Order {
    /// Finds the shortest way to a violation.
    BreadthFirst,
    /// Needs less memory.
    DepthFirst,
    Random {
        seed: u64,
    },
}

fn search<M>(
    world: M,
    order: Order,
    threads: usize,
    limit: Duration,
    violation: fn(&M::State) -> Option<Violation>,
) -> Explored
where
    M: Model + Copy + Send + Sync + 'static,
    M::State: Hash + PartialEq + Clone + std::fmt::Debug + Send + Sync + 'static,
    M::Action: Clone + PartialEq + std::fmt::Debug,
{
    let began = Instant::now();
    let builder = world.checker().threads(threads).finish_when(HasDiscoveries::AnyFailures);
    let builder = builder.timeout(limit);
    match order {
        Order::BreadthFirst => summary(&world, began, limit, &builder.spawn_bfs().join(), violation),
        Order::DepthFirst => summary(&world, began, limit, &builder.spawn_dfs().join(), violation),
        Order::Random { seed } => {
            summary(&world, began, limit, &builder.spawn_simulation(seed, UniformChooser).join(), violation)
        }
    }
}

fn summary<M: Model>(
    world: &M,
    began: Instant,
    limit: Duration,
    checker: &impl Checker<M>,
    broken_at: fn(&M::State) -> Option<Violation>,
) -> Explored
where
    M::State: Hash + PartialEq + Clone + std::fmt::Debug,
    M::Action: Clone + PartialEq + std::fmt::Debug,
{
    let took = began.elapsed();
    let discoveries = checker.discoveries();
    let properties = world.properties();
    let always = properties.iter().filter(|property| property.expectation == Expectation::Always);
    let violation = always.filter_map(|property| discoveries.get(property.name)).next().map(|path| {
        let (property, what) = broken_at(path.last_state()).map(|b| (b.property, b.what)).unwrap_or_default();
        let actions = path.clone().into_actions().iter().map(|action| format!("{action:?}")).collect();
        Counterexample { property, what, actions }
    });
    let sometimes = properties.iter().filter(|property| property.expectation == Expectation::Sometimes);
    let has_seen_all = violation.is_none() && took < limit;
    let impossible = match has_seen_all {
        true => sometimes.map(|p| p.name).filter(|name| !discoveries.contains_key(name)).collect(),
        false => Vec::new(),
    };
    Explored {
        states: checker.unique_state_count(),
        steps: checker.state_count(),
        depth: checker.max_depth(),
        took,
        finished: violation.is_some() || took < limit,
        violation,
        impossible,
    }
}
