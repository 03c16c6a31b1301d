//! P64 (zones): no move lets a partition depend on one zone, and `status` promises a zone only if any one may fail.
//!
//! Moves are judged by the zones that the nodes report. Promises are judged by the zones that their machines are really in.

use super::outages::Kind;
use super::scene::{Finding, Scene};
use super::truth::{NOTICE_MAX, Status};
use crate::event_queue::{MS, Micros};
use std::collections::BTreeMap;
use types::placement::MayFail;
use types::{NodeId, PartitionId, View};
use viewcore::verdict::{self, Level};

/// The judge looks only now and then, so what was true this long ago may be the reason for a change.
const LOOK_BACK: Micros = 500 * MS;

#[derive(Debug, Default)]
pub(super) struct Zones {
    /// The last activated replicas of each partition. Others may still give way to them (P19).
    replicas: BTreeMap<PartitionId, Vec<NodeId>>,
    newest: BTreeMap<PartitionId, Vec<NodeId>>,
    dead_since: BTreeMap<NodeId, Micros>,
    /// When each node was last dead for longer than `replace-after`, and when the zones last were too few.
    gone_at: BTreeMap<NodeId, Micros>,
    too_few_at: Option<Micros>,
    /// Since when status has promised a zone that some partition needs.
    overpromised_since: Option<Micros>,
}

/// Whether the replicas are a majority without any one of the zones that they report.
fn is_spread(view: &View, replicas: &[NodeId]) -> bool {
    survives(replicas, |node| view.nodes.get(node).map(|info| &info.zone), |_| true)
}

/// Whether those that work are a majority without any one zone.
fn survives<Z: PartialEq>(replicas: &[NodeId], zone: impl Fn(&NodeId) -> Z, works: impl Fn(NodeId) -> bool) -> bool {
    let outside = |of: &NodeId| replicas.iter().filter(|node| zone(node) != zone(of) && works(**node)).count();
    replicas.iter().all(|node| 2 * outside(node) > replicas.len())
}

/// Whether these nodes could hold a partition that survives.
fn suffice(view: &View, counts: impl Fn(NodeId) -> bool) -> bool {
    let mut sizes: BTreeMap<&str, u8> = BTreeMap::new();
    for info in view.nodes.values().filter(|info| !info.duty.leaves() && counts(info.id)) {
        *sizes.entry(&info.zone).or_default() += 1;
    }
    sizes.values().map(|size| (view.replication - 1).div_euclid(2).min(*size)).sum::<u8>() >= view.replication
}

impl Zones {
    pub(super) fn look(&mut self, scene: Scene<'_>, status: Option<&Status>) -> Finding {
        let Some(view) = scene.world.viewleaders.view() else { return Ok(()) };
        self.look_at_moves(scene, view)?;
        let since = self.overpromised_since.take();
        let Some(status) = status else { return Ok(()) };
        let exposed = scene.configurations().find(|(_, it)| !is_spread(view, &it.replicas));
        let has_zone = |node: NodeId| view.nodes.get(&node).is_some_and(|info| !info.zone.is_empty());
        if let Some((partition, _)) = exposed.filter(|_| status.verdict.level == Level::Fine && suffice(view, has_zone))
        {
            return Err(format!("{partition} needs one zone although the zones suffice, but everything is all right"));
        }
        let is_promised = verdict::may_fail(&status.facts) == MayFail::Zone || status.verdict.claims.has_spare_zone;
        let is_slow =
            |node: NodeId| scene.machine(node).is_some_and(|at| scene.outages.kind(at) == Some(Kind::NarrowLink));
        let fragile = scene.configurations().find(|(partition, it)| {
            let works = |node| (scene.works(node) || is_slow(node)) && !scene.needs_snapshot(*partition, it, node);
            let true_zone = |node: &NodeId| scene.machine(*node).map(|at| at % scene.world.ctx.plan.zones);
            is_promised && !survives(&it.replicas, true_zone, works)
        });
        self.overpromised_since = fragile.map(|_| since.unwrap_or(scene.now()));
        match fragile.zip(self.overpromised_since) {
            Some(((partition, _), since)) if scene.now() > since + NOTICE_MAX => Err(format!(
                "for {} ms, status has said that a zone may fail, but {partition} needs one",
                (scene.now() - since) / MS
            )),
            _ => Ok(()),
        }
    }

    fn look_at_moves(&mut self, scene: Scene<'_>, view: &View) -> Finding {
        let now = scene.now();
        let dead = view.nodes.values().filter(|info| !info.alive);
        self.dead_since = dead.map(|info| (info.id, self.dead_since.get(&info.id).copied().unwrap_or(now))).collect();
        let replace_after = scene.world.ctx.plan.replace_after_ms * MS;
        let gone = self.dead_since.iter().filter(|(_, since)| now + LOOK_BACK >= **since + replace_after);
        self.gone_at.extend(gone.map(|(node, _)| (*node, now)));
        let is_recent = |at: Option<Micros>| at.is_some_and(|at| now <= at + LOOK_BACK);
        let is_gone = |node: NodeId| is_recent(self.gone_at.get(&node).copied());
        self.too_few_at = if suffice(view, |node| !is_gone(node)) { self.too_few_at } else { Some(now) };
        for (partition, configuration) in scene.configurations() {
            let activated = if configuration.is_activated() { &configuration.replicas } else { &configuration.prior };
            let before = self.replicas.insert(partition, activated.clone()).unwrap_or_default();
            let is_news = self
                .newest
                .insert(partition, configuration.replicas.clone())
                .is_some_and(|known| configuration.replicas.iter().any(|node| !known.contains(node)));
            let is_repair = before.iter().any(|node| !configuration.replicas.contains(node) && is_gone(*node));
            let is_exception = !is_news || is_repair || is_recent(self.too_few_at);
            if is_spread(view, &before) && !is_spread(view, &configuration.replicas) && !is_exception {
                return Err(format!(
                    "{partition} has moved from {before:?} to {:?}, and needs one zone now",
                    configuration.replicas
                ));
            }
        }
        Ok(())
    }
}
