//! P62 (lasting knowledge): what `status` has said for a moment, it goes on saying under the next leader.

use super::fronts::Fronts;
use super::scene::{Finding, Scene};
use super::truth::Status;
use crate::event_queue::{MS, Micros, SECOND};
use std::collections::BTreeMap;
use types::NodeId;
use viewcore::Sickness;

/// The notes of a leader have reached the other members after this time.
const NOTED_AFTER: Micros = 1_500 * MS;
/// The leader looks at its nodes less often than that.
const TICK_MAX: Micros = 200 * MS;
/// A node that stalls is reported for at least this long after its last stall.
const STALLING_MIN: Micros = 14 * SECOND;
/// A running front has reported to a leader after this time.
const REPORTED_AFTER: Micros = 2 * SECOND;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Fact {
    Dead(NodeId),
    Stalling(NodeId),
    DeadFront(String),
}

#[derive(Clone, Copy, Debug)]
struct Said {
    /// When status first said it.
    since: Micros,
    /// One leader has said it for long enough.
    is_noted: bool,
    /// Of a node that stalls: status called it dead until then. So a stall has ended at that time.
    follows_death: bool,
}

#[derive(Debug, Default)]
pub(super) struct Memory {
    said: BTreeMap<Fact, Said>,
}

impl Memory {
    pub(super) fn look(&mut self, scene: Scene<'_>, status: Option<&Status>, fronts: &Fronts) -> Finding {
        let now = scene.now();
        let Some(status) = status else {
            self.said.retain(|_, said| said.is_noted);
            return Ok(());
        };
        let mut facts = Vec::from_iter(status.dead_fronts.iter().cloned().map(Fact::DeadFront));
        for node in &status.facts.nodes {
            facts.extend((!node.alive).then_some(Fact::Dead(node.id)));
            facts.extend((node.sickness == Some(Sickness::Stalling)).then_some(Fact::Stalling(node.id)));
        }
        let is_new_leader = now < scene.outages.elected_at + SECOND;
        for (fact, said) in self.said.iter().filter(|(_, said)| said.is_noted && is_new_leader) {
            if !still_knows(scene, status, fronts, (fact, *said), &facts) {
                return Err(format!(
                    "the new leader has forgotten {fact:?}, which status has said since {} ms",
                    said.since / MS
                ));
            }
        }
        let said = |fact: Fact| {
            let follows_death = matches!(fact, Fact::Stalling(id) if self.said.contains_key(&Fact::Dead(id)));
            let said = self.said.get(&fact).copied().unwrap_or(Said { since: now, is_noted: false, follows_death });
            (fact, Said { is_noted: said.is_noted || now > said.since + NOTED_AFTER, ..said })
        };
        self.said = facts.into_iter().map(said).collect();
        let has_reported = |since: Micros| now > since.max(scene.outages.elected_at) + REPORTED_AFTER;
        let mut running = fronts.states().filter(|(_, since, is_dead)| !is_dead && has_reported(*since));
        match running.find(|(address, ..)| status.dead_fronts.contains(address)) {
            Some((address, ..)) => Err(format!("status says that {address} has died, but it runs")),
            None => Ok(()),
        }
    }
}

/// Also true if the fact no longer holds.
fn still_knows(
    scene: Scene<'_>,
    status: &Status,
    fronts: &Fronts,
    (fact, Said { since, follows_death, .. }): (&Fact, Said),
    facts: &[Fact],
) -> bool {
    let (now, node) = (scene.now(), |id: NodeId| status.facts.nodes.iter().find(|node| node.id == id));
    match fact {
        Fact::Dead(id) => {
            // A node that reaches the viewleaders counts as alive for a moment whenever it registers.
            let has_stayed_away = scene.machine(*id).is_none_or(|at| {
                scene.outages.changed_at(at) <= since && scene.outages.kind(at) != Some(super::outages::Kind::Firewall)
            });
            let dead_for_ms = node(*id).and_then(|node| node.dead_for_ms).filter(|_| has_stayed_away);
            dead_for_ms.is_none_or(|dead_for_ms| dead_for_ms * MS + TICK_MAX >= now - since)
        }
        Fact::Stalling(id) => {
            let is_undisturbed = |at| scene.outages.changed_at(at) <= since;
            let has_just_stalled = follows_death && now < since + STALLING_MIN;
            let is_due = has_just_stalled && scene.works(*id) && scene.machine(*id).is_some_and(is_undisturbed);
            !is_due || node(*id).is_none_or(|node| !node.alive || node.sickness.is_some())
        }
        Fact::DeadFront(address) => {
            let is_dead = fronts.states().any(|(at, died_at, is_dead)| at == *address && is_dead && died_at <= since);
            !is_dead || facts.contains(fact)
        }
    }
}
