//! P56 (all right): checks each of the verdict's claims against the true state of the world.

use super::outages::Kind;
use super::scene::{Finding, Scene};
use crate::event_queue::{MS, Micros, SECOND};
use types::{Configuration, NodeId, PartitionId};
use viewcore::verdict::{self, Facts, Level, Verdict, Viewleader};

/// A claim may be false for as long as the leader needs to notice a silent node, or a follower that is behind.
pub(super) const NOTICE_MAX: Micros = 2_300 * MS;
/// The level becomes `bad` only if a wait lasts after it was noticed.
const LEVEL_MAX: Micros = NOTICE_MAX + 2 * SECOND;
/// A primary that has just begun to serve needs this long to find that its writes wait, and to say so.
const RELAPSE_MAX: Micros = 900 * MS;
/// So long after the last outage, nothing is bad any more.
const CALM_AFTER: Micros = 15 * SECOND;

/// What `dhtctl status` would show.
pub(super) struct Status {
    pub(super) verdict: Verdict,
    pub(super) alarms: Vec<String>,
    pub(super) facts: Facts,
    pub(super) dead_fronts: Vec<String>,
}

impl Status {
    /// `None` while there is no leader, or no partition map.
    pub(super) fn ask(scene: Scene<'_>) -> Option<Status> {
        let (survey, dead_fronts) = scene.world.viewleaders.survey(&scene.world.ctx).filter(|it| it.0.facts.has_map)?;
        let member = |id: usize| Viewleader {
            id: id as u64,
            address: format!("viewleader{id}:1"),
            zone: format!("z{}", id % scene.world.ctx.plan.zones),
            is_reachable: missing_member(scene) != Some(id),
            ..Viewleader::default()
        };
        let mut facts = Facts { viewleaders: (1..=scene.load.viewleaders).map(member).collect(), ..survey.facts };
        facts.troubles = verdict::alarms(&facts);
        let alarms = facts.troubles.iter().map(|trouble| trouble.what.clone()).collect();
        Some(Status { verdict: viewcore::verdict(&facts), alarms, facts, dead_fronts })
    }

    fn text(&self) -> String {
        let Verdict { sentence, meaning, advice, afterwards, .. } = &self.verdict;
        format!("{sentence} {meaning} {advice} {afterwards}")
    }
}

fn missing_member(scene: Scene<'_>) -> Option<usize> {
    Some(scene.load.viewleaders).filter(|last| *last > 1 && scene.now() < scene.outages.member_down_until)
}

#[derive(Debug, Default)]
pub(super) struct Truth {
    /// Since when status has promised more failures than this partition can bear.
    overpromised: Option<(PartitionId, Micros)>,
    /// Since when it has said that users notice nothing, and since when its level has not been `bad`.
    calm_since: Option<Micros>,
    harmless_since: Option<Micros>,
    /// When a partition last refused new values. That is bad without any outage.
    out_of_room_at: Option<Micros>,
}

impl Truth {
    pub(super) fn look(&mut self, scene: Scene<'_>, status: Option<&Status>) -> Finding {
        let Truth { overpromised: before, calm_since, harmless_since, out_of_room_at } = std::mem::take(self);
        let Some(status) = status else { return Ok(()) };
        let (text, claims, now) = (status.text(), status.verdict.claims, scene.now());
        let refute = |what: String| Err(format!("{what}, but status says: {text}"));
        let waits = scene.configurations().filter_map(|(it, _)| Some((now - scene.writers.waits_since(it)?, it)));
        let (waited, partition) = waits.max().unwrap_or_default();
        self.calm_since = calm_since.or(Some(now)).filter(|_| claims.is_served);
        self.harmless_since = harmless_since.or(Some(now)).filter(|_| status.verdict.level != Level::Bad);
        let lasts = |since: Option<Micros>| since.is_some_and(|since| now > since + RELAPSE_MAX);
        let leading = now.saturating_sub(scene.outages.elected_at);
        if lasts(self.calm_since) && waited > NOTICE_MAX
            || lasts(self.harmless_since) && waited.min(leading) > LEVEL_MAX
        {
            return refute(format!("a write to {partition} has waited {} ms", waited / MS));
        }
        let is_long_calm = scene.outages.calm_since().is_some_and(|since| now > since + CALM_AFTER);
        let is_out_of_room = scene.configurations().any(|(_, it)| scene.is_out_of_room(it));
        self.out_of_room_at = if is_out_of_room { Some(now) } else { out_of_room_at };
        let has_had_room = self.out_of_room_at.is_none_or(|at| now > at + NOTICE_MAX);
        if status.verdict.level == Level::Bad && is_long_calm && has_had_room {
            return refute("all nodes have worked for long".into());
        }
        let is_needed = |node: NodeId| scene.configurations().any(|(_, it)| it.names(node));
        if claims.is_rebuilding && !status.facts.nodes.iter().any(|node| !node.alive && is_needed(node.id)) {
            return refute("no dead node has a replica".into());
        }
        let lines = || status.alarms.iter().chain([&text]);
        if let Some(id) =
            missing_member(scene).filter(|id| !lines().any(|it| it.contains(&format!("viewleader{id}:1"))))
        {
            return refute(format!("viewleader {id} is down"));
        }
        let working_members = scene.load.viewleaders - usize::from(missing_member(scene).is_some());
        if claims.spare_viewleaders >= working_members - scene.load.viewleaders / 2 {
            return refute(format!("only {working_members} viewleaders work"));
        }
        let failures = claims.spare_nodes;
        let fragile = scene.configurations().filter(|(partition, it)| failures > bears(scene, *partition, it));
        let since = |partition| before.filter(|it| it.0 == partition).map_or(now, |it| it.1);
        self.overpromised = fragile.map(|(partition, _)| (partition, since(partition))).min_by_key(|it| it.1);
        match self.overpromised {
            Some((partition, since)) if now > since + NOTICE_MAX => {
                refute(format!("for {} ms, {partition} could not bear {failures} failures", (now - since) / MS))
            }
            _ => Ok(()),
        }
    }
}

/// How many nodes may fail, whichever they are, so that a majority can commit without a snapshot.
fn bears(scene: Scene<'_>, partition: PartitionId, configuration: &Configuration) -> usize {
    let is_slow = |node: NodeId| scene.machine(node).is_some_and(|at| scene.outages.kind(at) == Some(Kind::NarrowLink));
    let counts = |node: &&NodeId| {
        (scene.works(**node) || is_slow(**node)) && !scene.needs_snapshot(partition, configuration, **node)
    };
    let replicas = &configuration.replicas;
    replicas.iter().filter(counts).count().saturating_sub(Configuration::majority_of(replicas))
}
