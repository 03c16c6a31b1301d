//! Explores a world until there are no more states.

use crate::replication::{REPLICATION_WORLDS, ReplicationWorld};
use crate::size::Size;
use crate::transactions::{TRANSACTION_WORLDS, TransactionWorld};
use crate::violation::Violation;
use stateright::{Checker, Expectation, HasDiscoveries, Model};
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
        // Breadth-first search finds the shortest way to a violation. Depth-first search needs less memory.
        let is_large = self.size() != Size::Small;
        match self {
            World::Replication(world) => {
                let deep = is_large && !world.expect_violation;
                explore(world, deep, threads, limit, |state| state.history.violation.clone())
            }
            World::Transactions(world) => {
                explore(world, is_large && !world.expect_violation, threads, limit, TransactionWorld::violation)
            }
        }
    }
}

fn explore<M>(
    world: M,
    deep: bool,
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
    match deep {
        true => summary(&world, began, limit, &builder.spawn_dfs().join(), violation),
        false => summary(&world, began, limit, &builder.spawn_bfs().join(), violation),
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
