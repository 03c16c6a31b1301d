//! What `/metrics` shows about the cluster. The figures are computed for each request.
//!
//! Only the leader knows the state of nodes and partitions. The other members show zeros, so that sums are right.

use super::LeadersService;
use super::facts::Assessment;
use super::status::known_members;
use crate::leader_task::view_changes;
use daemon::admin::{show_counter, show_gauge};
use metrics::{describe_counter, describe_gauge, gauge};
use std::collections::BTreeMap;
use tls::Certificate;
use types::PartitionId;
use types::health::{Program, Severity, Task};
use types::placement::MayFail;
use viewcore::partition_health::PartitionHealth;
use viewcore::verdict::{Level, Restore};
use viewcore::{Cause, ClusterState, verdict};

/// The states of a partition, the worst first. A partition is counted in the worst state that applies to it.
const PARTITION_STATES: [&str; 5] = ["without_quorum", "not_serving", "under_replicated", "catching_up", "healthy"];

impl LeadersService {
    /// Brings the metrics up to date.
    pub(crate) async fn refresh_metrics(&self) {
        let memory = self.leader_memory_now().await;
        let Assessment { state, health, facts, programs, tasks, .. } =
            self.assess(memory.as_ref(), &known_members(&self.introductions));
        let reachable = facts.viewleaders.iter().filter(|member| member.is_reachable).count();
        gauge!("viewleader_reachable_members").set(reachable as f64);
        gauge!("viewleader_members").set(self.introductions.members().len() as f64);
        if let Some(signer) = state.security.signer()
            && let Ok(authority) = Certificate::read(&signer.certificate)
        {
            gauge!("viewleader_authority_expiry_timestamp_seconds").set(authority.expires_s as f64);
        }
        let (locks, leases) = match &memory {
            Some(_) => {
                let table = self.group.lock_table().read();
                (table.locks().iter().count(), table.leases().len())
            }
            None => (0, 0),
        };
        gauge!("viewleader_locks").set(locks as f64);
        gauge!("viewleader_leases").set(leases as f64);
        for (partition_state, count) in partitions(&state, memory.is_some().then_some(health)) {
            gauge!("viewleader_partitions", "state" => partition_state).set(count as f64);
        }
        let count =
            |alive: bool| memory.as_ref().map_or(0, |_| state.nodes().filter(|node| node.alive == alive).count());
        gauge!("viewleader_nodes", "state" => "alive").set(count(true) as f64);
        gauge!("viewleader_nodes", "state" => "dead").set(count(false) as f64);
        let moves = match &memory {
            Some(memory) => memory.moves(state.as_ref().clone()).await,
            None => Default::default(),
        };
        let (underway, planned) = (moves.underway.len(), moves.planned.len());
        gauge!("viewleader_moves", "state" => "underway").set(underway as f64);
        gauge!("viewleader_moves", "state" => "planned").set(planned as f64);
        gauge!("viewleader_tolerated_node_failures").set(f64::from(facts.tolerates));
        for shown in MayFail::ALL {
            let is_so = memory.is_some() && verdict::may_fail(&facts) == shown;
            gauge!("viewleader_may_fail", "what" => shown.name()).set(f64::from(is_so));
        }
        gauge!("viewleader_zones_suffice").set(f64::from(facts.zones.suffice && !facts.zones.are_hosts));
        gauge!("viewleader_host_may_fail").set(f64::from(verdict::host_may_fail(&facts)));
        let level = memory.as_ref().map(|_| verdict(&facts).level);
        for shown in Level::ALL {
            gauge!("viewleader_verdict", "level" => shown.name()).set(f64::from(level == Some(shown)));
        }
        let fronts = programs.iter().filter(|program| memory.is_some() && program.kind == Program::FRONT);
        gauge!("viewleader_fronts").set(fronts.count() as f64);
        let sick = facts.nodes.iter().filter(|node| node.sickness.is_some());
        let sick = sick.map(|node| ("viewleader_sick_node", vec![("node", node.id.to_string())]));
        let troubled = tasks.iter().filter(|_| memory.is_some()).filter_map(|task| {
            let unfinished = (facts.restore == Some(Restore::Interrupted) && task.kind == Task::RESTORE)
                .then_some(Severity::Failure);
            let severity = task.trouble.as_ref().map(|trouble| trouble.severity).or(unfinished)?.name().to_owned();
            Some((
                "viewleader_task_trouble",
                vec![("kind", task.kind.clone()), ("name", task.name.clone()), ("severity", severity)],
            ))
        });
        let backups = tasks.iter().filter(|_| memory.is_some()).filter_map(|task| {
            Some((("viewleader_backup_age_seconds", vec![("name", task.name.clone())]), task.age_ms? as f64 / 1000.0))
        });
        self.raised.set(sick.chain(troubled).map(|series| (series, 1.0)).chain(backups).collect());
    }
}

/// The number of partitions in each state.
fn partitions(state: &ClusterState, health: Option<PartitionHealth>) -> BTreeMap<&'static str, usize> {
    let mut counts: BTreeMap<&str, usize> = PARTITION_STATES.into_iter().map(|state| (state, 0)).collect();
    let Some(health) = health else { return counts };
    let healthy: Vec<PartitionId> = state.configurations().map(|(partition, _)| partition).collect();
    let lists = [health.without_quorum, health.not_serving, health.under_replicated, health.catching_up, healthy];
    let mut states: BTreeMap<PartitionId, &str> = BTreeMap::new();
    for (name, partitions) in PARTITION_STATES.into_iter().zip(lists) {
        for partition in partitions {
            states.entry(partition).or_insert(name);
        }
    }
    for name in states.into_values() {
        *counts.entry(name).or_default() += 1;
    }
    counts
}

/// Shows all metrics of a viewleader from now on.
pub(crate) fn show_metrics() {
    for cause in [Cause::FirstMap, Cause::Failover, Cause::Balance, Cause::Rebalance] {
        view_changes(cause).increment(0);
    }
    show_gauge("viewleader_leads", "1 while this viewleader leads the others");
    describe_gauge!("viewleader_members", "Viewleaders in the group");
    describe_gauge!("viewleader_reachable_members", "Viewleaders that this one reaches, including itself");
    show_gauge("viewleader_epoch", "The epoch of the newest view");
    show_gauge("viewleader_protocol_level", "The cluster's protocol level, counted from 0: 1 for 0.8");
    show_gauge("viewleader_sessions", "Storage nodes that are connected to this viewleader");
    describe_gauge!("viewleader_nodes", "Storage nodes of the cluster, by state");
    describe_gauge!("viewleader_partitions", "Partitions, each in the worst state that applies to it");
    describe_gauge!("viewleader_moves", "Replicas that are moving to another node, or will");
    describe_gauge!(
        "viewleader_tolerated_node_failures",
        "Storage nodes that may fail at the same time now, without making a key unavailable"
    );
    describe_gauge!("viewleader_may_fail", "1 for the most that may fail now: any one zone, any one node, or nothing");
    describe_gauge!(
        "viewleader_zones_suffice",
        "1 if the storage nodes are in enough zones for any one of them to fail"
    );
    describe_gauge!("viewleader_host_may_fail", "1 if any one host may fail now, with all its servers");
    describe_gauge!("viewleader_verdict", "1 for the level of what dhtctl status says first");
    describe_gauge!("viewleader_sick_node", "1 while this storage node is alive, but can't be relied on");
    describe_gauge!("viewleader_fronts", "etcd fronts that report to the viewleaders");
    describe_gauge!("viewleader_task_trouble", "1 while something is wrong with this namespace, backup or restore");
    describe_gauge!("viewleader_backup_age_seconds", "How long ago this backup was last known to be current");
    describe_gauge!("viewleader_locks", "Locks that are held");
    describe_gauge!("viewleader_leases", "Leases that have not ended");
    describe_gauge!("viewleader_authority_expiry_timestamp_seconds", "When the cluster's authority expires");
    describe_counter!("viewleader_view_changes_total", "Changes of who stores what, by cause");
    show_counter("viewleader_changes_proposed_total", "Changes of the view that this viewleader has proposed");
    show_counter("viewleader_probes_total", "Connections tried to storage nodes that were silent");
    show_counter("viewleader_invalid_requests_total", "Requests refused because they were malformed");
    show_counter("viewleader_invalid_messages_total", "Messages of other viewleaders refused as malformed");
}
