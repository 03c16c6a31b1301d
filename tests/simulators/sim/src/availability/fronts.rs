//! Etcd fronts, as far as the viewleaders know them: programs that report each second, until they die.

use crate::event_queue::{Micros, SECOND};
use crate::world::World;
use types::health::Program;

const FRONTS: usize = 2;

#[derive(Clone, Copy, Debug, Default)]
struct Front {
    /// Of its process.
    id: u64,
    /// When it started, and when it died.
    started_at: Micros,
    died_at: Option<Micros>,
}

#[derive(Debug)]
pub(super) struct Fronts([Front; FRONTS]);

impl Default for Fronts {
    fn default() -> Fronts {
        Fronts(std::array::from_fn(|place| Front { id: place as u64, ..Front::default() }))
    }
}

fn address(place: usize) -> String {
    format!("front{place}:1")
}

impl Fronts {
    pub(super) fn report(&self, world: &mut World) {
        let is_due = world.ctx.now.is_multiple_of(SECOND);
        for (place, front) in self.0.iter().enumerate().filter(|(_, front)| is_due && front.died_at.is_none()) {
            let program =
                Program { id: front.id, kind: Program::FRONT.into(), address: address(place), ..Program::default() };
            world.viewleaders.hear(&world.ctx, program);
        }
    }

    /// A front dies, or starts again at its address.
    pub(super) fn change(&mut self, world: &mut World) {
        let (now, front) = (world.ctx.now, &mut self.0[world.ctx.random.index(FRONTS)]);
        *front = match front.died_at {
            None => Front { died_at: Some(now), ..*front },
            Some(_) => Front { id: front.id + FRONTS as u64, started_at: now, died_at: None },
        };
        world.ctx.trace.note(now, &[], || format!("outage: {front:?}"));
    }

    /// The address of each front, since when it has been as it is, and whether it is dead.
    pub(super) fn states(&self) -> impl Iterator<Item = (String, Micros, bool)> {
        let state =
            |(place, it): (usize, &Front)| (address(place), it.died_at.unwrap_or(it.started_at), it.died_at.is_some());
        self.0.iter().enumerate().map(state)
    }
}
