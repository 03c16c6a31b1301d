//! `model`: runs the model checker.
#![allow(clippy::print_stdout, reason = "a command-line program's output")]

use clap::Parser;
use model::explore::World;
use model::size::Size;
use std::process::ExitCode;
use std::time::Duration;

/// Explore all states of tiny worlds.
///
/// The exit code is 1 if a property was violated.
#[derive(Parser)]
struct Arguments {
    /// Explore only this world.
    #[arg(long, value_parser = world)]
    world: Option<World>,
    /// Include the worlds that take minutes.
    #[arg(long)]
    large: bool,
    /// Give up on a world after this many seconds. The limits need at least two threads.
    #[arg(long, default_value_t = 3600)]
    seconds_max: u64,
    /// Take random paths from this seed, through --world or through the worlds that are too large to finish.
    #[arg(long, value_name = "SEED", conflicts_with = "large")]
    walk: Option<u64>,
    /// How many seconds the walks take together, or the search of a --world that is too large to finish.
    #[arg(long, default_value_t = 120)]
    search_seconds: u64,
    /// Number of threads.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=256))]
    threads: u16,
    /// For code that is known to be wrong: find the shortest way to a violation, and keep messages that only correct
    /// code ignores.
    #[arg(long)]
    expect_violation: bool,
}

fn world(text: &str) -> Result<World, String> {
    let names: Vec<_> = World::all().map(|world| world.name()).collect();
    World::named(text).ok_or_else(|| format!("choose one of {}", names.join(", ")))
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let chosen: Vec<World> = match arguments.world {
        Some(world) => vec![world],
        None => World::all()
            .filter(|world| match world.size() {
                Size::Small => arguments.walk.is_none(),
                Size::Large => arguments.large,
                Size::TooLarge => arguments.walk.is_some(),
            })
            .collect(),
    };
    println!("{:<20} {:>12} {:>12} {:>6} {:>9}  description", "world", "states", "steps", "depth", "seconds");
    let mut held = true;
    let mut states = 0;
    let mut unfinished = 0;
    for &world in &chosen {
        let must_finish = world.size() != Size::TooLarge && arguments.walk.is_none();
        let share = arguments.search_seconds.div_ceil(chosen.len() as u64);
        let limit = Duration::from_secs(if must_finish { arguments.seconds_max } else { share });
        let world = if arguments.expect_violation { world.expecting_violation() } else { world };
        let explored = match arguments.walk {
            Some(seed) => world.walk(seed, arguments.threads.into(), limit),
            None => world.explore(arguments.threads.into(), limit),
        };
        let seconds = explored.took.as_secs_f64();
        println!(
            "{:<20} {:>12} {:>12} {:>6} {seconds:>9.1}  {}",
            world.name(),
            explored.states,
            explored.steps,
            explored.depth,
            world.description()
        );
        if !explored.finished && arguments.walk.is_none() {
            println!("  gave up before all states were explored");
            unfinished += 1;
        }
        for name in &explored.impossible {
            println!("  never happened, although it should be possible: {name}");
        }
        if let Some(violation) = &explored.violation {
            println!("  violated: {}: {}", violation.property, violation.what);
            violation.actions.iter().for_each(|action| println!("    {action}"));
        }
        states += explored.states;
        held &= (explored.finished || !must_finish) && explored.violation.is_none() && explored.impossible.is_empty();
    }
    match arguments.walk {
        Some(_) => println!("{states} steps of random walks"),
        None => println!("{} worlds to their end and {unfinished} in part, {states} states", chosen.len() - unfinished),
    }
    if held { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
