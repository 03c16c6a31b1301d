//! Everything that the harness knows about the cluster during a run.

use crate::cluster::{Conditions, Life};
use crate::history::History;
use crate::network::LinkState;
use std::path::PathBuf;
use std::time::Instant;
use types::{NodeId, Term, View};

#[derive(Clone, Debug, Default)]
pub(super) struct Facts {
    /// By slot. Empty if the harness has not started the cluster.
    pub(super) servers: Vec<Server>,
    pub(super) conditions: History<Conditions>,
    /// By partition, according to the views that a client has seen.
    pub(super) placements: History<Vec<Placement>>,
    /// The slot of the leading viewleader, when `status` last named one.
    pub(super) leaders: History<usize>,
    /// What `status` has said.
    pub(super) verdicts: History<String>,
    /// The times in which this machine did not work.
    pub(super) stalls: Vec<Stall>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Server {
    pub(super) name: String,
    pub(super) is_viewleader: bool,
    /// As it advertises it.
    pub(super) address: String,
    /// The IP address of its HTTP and Redis ports.
    pub(super) host: String,
    pub(super) log: PathBuf,
}

/// The slots of a group's members. A member whose data was wiped has none.
pub(super) type Members = Vec<Option<usize>>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Placement {
    pub(super) term: Term,
    /// The primary comes first.
    pub(super) replicas: Members,
    /// The earlier replicas, until the new ones are activated.
    pub(super) prior: Members,
}

#[derive(Clone, Debug)]
pub(super) struct Stall {
    pub(super) what: &'static str,
    pub(super) began: Instant,
    pub(super) ended: Instant,
}

impl Facts {
    pub(super) fn slot_at(&self, address: &str) -> Option<usize> {
        self.servers.iter().position(|server| server.address == address)
    }

    pub(super) fn note_view(&mut self, now: Instant, view: &View) {
        let slot = |id: &NodeId| {
            let address = &view.nodes.get(id)?.address;
            let is_replaced = view.nodes.values().any(|other| other.address == *address && other.id > *id);
            self.slot_at(address).filter(|_| !is_replaced)
        };
        let placements = view.configurations.iter().map(|configuration| Placement {
            term: configuration.term,
            replicas: configuration.replicas.iter().map(slot).collect(),
            prior: configuration.prior.iter().map(slot).collect(),
        });
        let placements = placements.collect();
        self.placements.note(now, placements);
    }

    pub(super) fn viewleaders(&self) -> Members {
        (0..self.servers.len()).filter(|slot| self.servers[*slot].is_viewleader).map(Some).collect()
    }

    pub(super) fn name(&self, member: Option<usize>) -> &str {
        member.map_or("a wiped node", |slot| &self.servers[slot].name)
    }

    pub(super) fn names(&self, members: &[Option<usize>]) -> String {
        members.iter().map(|member| self.name(*member)).collect::<Vec<_>>().join(" ")
    }

    /// What is wrong with a server, such as `s1 was down`. `None` if nothing is.
    pub(super) fn trouble(&self, now: &Conditions, member: Option<usize>) -> Option<String> {
        let Some(slot) = member else { return Some("a replica was wiped".to_owned()) };
        let (name, server) = (self.name(member), now.servers[slot]);
        let others = |is_affected: fn(LinkState) -> bool| {
            let is_between = |other: &usize| is_affected(now.link(slot, *other)) || is_affected(now.link(*other, slot));
            let others: Members = (0..now.servers.len()).filter(is_between).map(Some).collect();
            (!others.is_empty()).then(|| self.names(&others))
        };
        let what = match server.life {
            Life::Down => "was down".to_owned(),
            Life::Starting { .. } => "was reading its files".to_owned(),
            Life::Paused => "was paused".to_owned(),
            Life::Running if server.disk_hangs => "had a hanging disk".to_owned(),
            Life::Running if !server.fsync_delay.is_zero() => {
                format!("needed {} ms for each fsync", server.fsync_delay.as_millis())
            }
            Life::Running => (others(|link| link == LinkState::Cut).map(|others| format!("was cut off from {others}")))
                .or_else(|| others(|link| link == LinkState::SmallOnly).map(|it| format!("lost large packets to {it}")))
                .or_else(|| others(|link| link != LinkState::Open).map(|it| format!("had bad links to {it}")))
                .or_else(|| server.has_wrong_clock.then(|| "had a wrong clock".to_owned()))?,
        };
        Some(format!("{name} {what}"))
    }

    /// The troubles of all these servers, by name.
    pub(super) fn troubles(&self, now: &Conditions, members: &[Option<usize>]) -> String {
        let mut troubles: Vec<String> = members.iter().filter_map(|member| self.trouble(now, *member)).collect();
        troubles.sort();
        troubles.join(", ")
    }
}
