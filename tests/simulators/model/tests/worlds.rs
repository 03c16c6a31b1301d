//! Explores the small worlds. `cargo run --release -p model -- --large` also explores the others.

use model::explore::World;
use model::size::Size;
use std::time::Duration;

const THREADS: usize = 2;
/// Far more than any of these worlds needs, even with only the CPU time that other tests leave over.
const TIME_MAX: Duration = Duration::from_secs(3_000);

/// Guards against any order of events in which the replication code breaks a promise.
#[test]
#[ignore = "slow"]
fn no_small_world_violates_a_property() {
    for world in World::all().filter(|world| world.size() == Size::Small) {
        let explored = world.explore(THREADS, TIME_MAX);
        println!("{:<20} {:>9} states in {:.1} s", world.name(), explored.states, explored.took.as_secs_f64());
        assert!(explored.finished, "{}: gave up after {} states", world.name(), explored.states);
        assert!(explored.violation.is_none(), "{}: {:#?}", world.name(), explored.violation);
        assert!(explored.impossible.is_empty(), "{}: never happened: {:?}", world.name(), explored.impossible);
    }
}
