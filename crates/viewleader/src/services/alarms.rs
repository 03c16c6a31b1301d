//! Everything that an operator should look at, one line each.

use super::LeadersService;
use crate::leader_task::LeaderMemory;
use std::collections::BTreeMap;
use tls::Certificate;
use types::health::{Program, Severity, Task, Trouble};
use types::{NodeId, PartitionId};
use viewcore::{ClusterState, verdict};

/// With fewer days left than this, the status reminds operators to replace the authority.
const AUTHORITY_EXPIRES_SOON_DAYS: u64 = 90;
/// A server renews its certificate 84 hours before it expires. With less than this left, the renewal has failed.
const CERTIFICATE_EXPIRES_SOON_HOURS: u64 = 48;

impl LeadersService {
    /// Collects all troubles of the cluster. `memory` is `None` if this member does not lead.
    pub(super) fn troubles(
        &self,
        state: &ClusterState,
        memory: Option<&LeaderMemory>,
        (programs, tasks): (&[Program], &[Task]),
        dead_fronts: &[String],
    ) -> Vec<Trouble> {
        let now_s = self.environment.agreed_clock().now_ms() / 1_000;
        let (mut alarms, mut troubles) = (cluster_alarms(state, memory, now_s), Vec::new());
        alarms.extend(self.odd_clocks(state));
        for (member, known) in self.introductions.members() {
            let name = format!("viewleader {member}");
            alarms.extend(expiring_certificate(&name, known.introduction.certificate_expires_s, now_s));
            alarms.extend(
                known.has_foreign_server.then(|| {
                    format!("a server of another cluster answers at {}, the address of {name}", known.address)
                }),
            );
            troubles.extend(known.troubles().iter().map(|it| of(&format!("{name} ({})", known.address), it)));
        }
        // Only the leader hears from the storage nodes.
        if let Some(memory) = memory {
            for node in state.nodes() {
                alarms.extend(expiring_certificate(&node.id.to_string(), self.generations.expires_s(node.id), now_s));
            }
            troubles.extend(node_troubles(state, memory));
        }
        for program in programs {
            let name = format!("{} {}", program.kind, program.address);
            troubles.extend(program.troubles.iter().map(|trouble| of(name.trim_end(), trouble)));
        }
        troubles.extend(viewcore::tasks::lines(tasks, dead_fronts));
        troubles.splice(..0, alarms.into_iter().map(|alarm| Severity::Warning.because(alarm)));
        troubles
    }

    /// P30 (agreed time): one alarm for each server whose clock differs from the agreed time.
    fn odd_clocks(&self, state: &ClusterState) -> Vec<String> {
        let members = self.group.addresses();
        let alarm = |(address, ahead_ms): (String, i64)| {
            let node = state.nodes().find(|node| node.alive && node.address == address).map(|node| node.id.to_string());
            let member = members.iter().find(|(_, of)| **of == address).map(|(id, _)| format!("viewleader {id}"));
            Some(verdict::odd_clock(&node.or(member)?, &address, ahead_ms))
        };
        self.environment.agreed_clock().odd_clocks().into_iter().filter_map(alarm).collect()
    }
}

/// Prefixes a trouble with the name of its server. A disabling trouble becomes a warning, because users don't notice one disabled
/// server: the verdict decides whether the others are enough.
fn of(name: &str, trouble: &Trouble) -> Trouble {
    let severity = if trouble.severity == Severity::Disabling { Severity::Warning } else { trouble.severity };
    severity.because(format!("{name}: {}", trouble.what))
}

/// P37 (sick servers): sick storage nodes, bad links between nodes, the troubles that nodes report themselves, and far nodes.
fn node_troubles(state: &ClusterState, memory: &LeaderMemory) -> Vec<Trouble> {
    let (sicknesses, now_ms) = (memory.leader.sicknesses(), memory.now_ms);
    let name =
        |node: NodeId| state.node(node).map_or_else(|| node.to_string(), |info| format!("{node} ({})", info.address));
    let sick = sicknesses.all(state, now_ms).into_iter().map(|(node, sickness)| format!("{}: {sickness}", name(node)));
    let links = sicknesses.bad_links(state, now_ms).into_iter().map(|(from, to)| {
        format!(
            "{from} can't reach {}, or not with large packets; check the firewall and the MTU between them",
            name(to)
        )
    });
    let own = sicknesses.troubles(now_ms).filter(|(_, trouble)| trouble.severity < Severity::Disabling);
    let own = own.map(|(node, trouble)| of(&name(node), trouble));
    let far = memory.leader.far_notices(state).into_iter().map(|line| Severity::Notice.because(line));
    sick.chain(links).map(|line| Severity::Warning.because(line)).chain(own).chain(far).collect()
}

fn cluster_alarms(state: &ClusterState, memory: Option<&LeaderMemory>, now_s: u64) -> Vec<String> {
    let halted = state.halted().map(str::to_owned);
    let mut out_of_service: BTreeMap<NodeId, Vec<PartitionId>> = BTreeMap::new();
    for (partition, node, _) in state.out_of_service() {
        out_of_service.entry(node).or_default().push(partition);
    }
    let damaged = out_of_service.into_iter().map(|(node, partitions)| {
        let others = match partitions.len() - 1 {
            0 => String::new(),
            others => format!(", and so are {others} more"),
        };
        format!(
            "the replica of {} on {node} is damaged and out of service{others}; it is replaced as soon as another node can \
             take it",
            partitions[0]
        )
    });
    let held_back = memory.map(|memory| memory.leader.held_back()).filter(|nodes| !nodes.is_empty());
    let silent = held_back.map(|nodes| {
        let names: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
        format!(
            "{} are silent. These are too many nodes at once to declare them dead without proof: check the network between \
             them and the viewleaders, or stop the nodes",
            names.join(", ")
        )
    });
    let claimants = memory.map(|memory| memory.leader.claimants(memory.now_ms).collect::<Vec<_>>()).unwrap_or_default();
    let claims = claimants.iter().filter(|_| state.halted().is_none()).map(|node| {
        format!(
            "{node} is refused because it claims to have seen a later epoch than the viewleaders. No other node confirms it, \
             so its data directory is probably damaged: start it with an empty --data-dir"
        )
    });
    let low_space = memory.map(|memory| memory.leader.low_space(memory.now_ms)).unwrap_or_default();
    let full = state.nodes().filter(|node| low_space.contains(&node.id)).map(|node| {
        format!(
            "the disk of {} ({}) is nearly full: it takes no new values. Free some space there, or add a storage node",
            node.id, node.address
        )
    });
    let slow = memory.into_iter().flat_map(|memory| memory.leader.heartbeats().slow_transactions());
    let expiring = expiring_authority(state, now_s);
    let of_nodes = claims.chain(damaged).chain(silent).chain(full);
    halted.into_iter().chain(expiring).chain(of_nodes).chain(slow.map(str::to_owned)).collect()
}

/// The alarm for a certificate that was not renewed in time. `expires_s` is 0 for a server without a certificate.
fn expiring_certificate(server: &str, expires_s: u64, now_s: u64) -> Option<String> {
    let when = match expires_s.checked_sub(now_s).map(|left_s| left_s / 3600) {
        _ if expires_s == 0 => return None,
        Some(CERTIFICATE_EXPIRES_SOON_HOURS..) => return None,
        Some(hours) => format!("expires in {hours} h"),
        None => "has expired".to_owned(),
    };
    Some(format!("the certificate of {server} was not renewed and {when}: look into the server's log, and restart it"))
}

/// The alarm for an authority that expires soon. Certificates are renewed automatically, but only an operator can replace the authority.
fn expiring_authority(state: &ClusterState, now_s: u64) -> Option<String> {
    let authority = Certificate::read(&state.security.signer()?.certificate).ok()?;
    let days = authority.expires_s.saturating_sub(now_s) / (24 * 3600);
    (days < AUTHORITY_EXPIRES_SOON_DAYS).then(|| {
        format!(
            "the cluster's certificate authority expires in {days} days, and then no server can talk to another: replace it \
             with dhtctl cert rotate"
        )
    })
}
