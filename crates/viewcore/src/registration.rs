//! Registering a storage node. P20 (node registration): two processes must never act as the same node, and a node must
//! not return with an old copy of its data.
//!
//! A data directory counts its starts, and each start draws a random nonce. The same count with the same nonce is a
//! retry, and gets the same answer. The same count with another nonce, or a lower count, comes from a copy of the
//! directory.
//!
//! No other process can register as a known node: each data directory has a random key, and must present it.

use crate::cluster_state::EPOCHS_LOST_MAX;
use crate::cluster_state::{ClusterState, NODES_MAX};
use crate::command::{Command, Done, Outcome, Refusal, Registration};
use crate::protocol_level::check_admits;
use crate::view_change::begin_term;
use types::view::{is_unknown_address, unknown_address};
use types::{ClusterId, DirectoryKey, Duty, Epoch, NodeId, NodeInfo, ProtocolLevel, Term, View};

/// The longest address or zone, in bytes.
const NAME_BYTES_MAX: usize = 255;

impl Registration {
    /// Checks everything that does not depend on the cluster's state. Servers check a registration before it goes into
    /// the log. Applying it checks it again.
    ///
    /// # Errors
    /// [`Refusal::Registration`].
    pub fn check(&self) -> Result<(), Refusal> {
        check_registration(self)
    }
}

impl ClusterState {
    /// The command that registers a node which announces `level`. P83 (protocol level): if the cluster's level rises before the
    /// command is applied, the command may be refused for the level that it leaves out. Make a new one then.
    pub fn registering(&self, registration: Registration, key: DirectoryKey, level: ProtocolLevel) -> Command {
        if self.level() >= ProtocolLevel::V0_8 {
            Command::RegisterAtLevel(registration, key, level)
        } else {
            Command::RegisterWithKey(registration, key)
        }
    }

    /// P39 (an address is no identity): the commands that make the view forget where the nodes are. Each repeats a node's last
    /// registration with an unknown address. The node's next registration brings the right address.
    pub fn forgetting_addresses(&self) -> Vec<Command> {
        let command = |info: &NodeInfo| {
            let registration = Registration {
                cluster: self.cluster(),
                node: Some(info.id),
                incarnation: info.incarnation,
                nonce: self.nonces.get(&info.id).copied().unwrap_or_default(),
                address: unknown_address(&info.id.to_string()),
                http_address: String::new(),
                zone: info.zone.clone(),
                weight: info.weight,
                highest_epoch: Epoch(0),
                highest_promised: Term(0),
            };
            self.registering(registration, self.directory_keys.get(&info.id).copied().unwrap_or_default(), self.level())
        };
        // A removed node never runs again.
        self.nodes()
            .filter(|info| info.duty != Duty::Removed && !is_unknown_address(&info.address))
            .map(command)
            .collect()
    }

    pub(crate) fn register(
        &mut self,
        view: &View,
        registration: &Registration,
        key: DirectoryKey,
        level: ProtocolLevel,
    ) -> Outcome {
        registration.check()?;
        if registration.cluster != ClusterId::NONE && registration.cluster != view.cluster {
            return Err(Refusal::WrongCluster { ours: view.cluster, theirs: registration.cluster });
        }
        check_admits(view.level, level)?;
        let registered = match registration.node {
            Some(node) => {
                let known = match view.nodes.get(&node) {
                    Some(known) if known.duty != Duty::Removed => known,
                    // IDs are issued in order, and only removed nodes are deleted from the view.
                    Some(_) => return Err(Refusal::Forgotten(node)),
                    None if node.0 <= self.nodes_minted => return Err(Refusal::Forgotten(node)),
                    // P33 (a new group): a lost group has issued the ID, and the node has stored nothing since.
                    None if view.epoch.0 > EPOCHS_LOST_MAX && registration.highest_epoch == Epoch(0) => {
                        return Err(Refusal::Forgotten(node));
                    }
                    None => return Err(Refusal::UnknownNode(node)),
                };
                self.register_known(view, known, registration, key)
            }
            // The node may have registered before without receiving its ID. Then its nonce is known.
            None => match self.nonces.iter().find(|(_, nonce)| **nonce == registration.nonce) {
                Some((node, _)) => {
                    let known = view.nodes.get(node).filter(|known| known.duty != Duty::Removed);
                    let known = known.ok_or(Refusal::Forgotten(*node))?;
                    self.register_known(view, known, registration, key)
                }
                None => self.register_new(view, registration),
            },
        };
        if let Ok(Done::Registered { node, .. }) = registered
            && key != DirectoryKey::default()
        {
            self.directory_keys.insert(node, key);
        }
        registered
    }

    fn register_new(&mut self, view: &View, registration: &Registration) -> Outcome {
        if view.nodes.len() >= NODES_MAX {
            return Err(Refusal::Registration(format!(
                "the cluster already has {NODES_MAX} storage nodes, the maximum; remove one first (dhtctl node remove)"
            )));
        }
        self.nodes_minted += 1;
        let id = NodeId(self.nodes_minted);
        let accepted_at = view.epoch;
        self.nonces.insert(id, registration.nonce);
        self.next_epoch(|view, _| {
            view.nodes.insert(id, node_info(id, accepted_at, registration));
        });
        Ok(Done::Registered { node: id, accepted_at })
    }

    /// What an operator has set overrides the node's own settings.
    fn known_info(&self, known: &NodeInfo, accepted_at: Epoch, registration: &Registration) -> NodeInfo {
        let weight = self.weights.get(&known.id).copied().unwrap_or(registration.weight);
        NodeInfo { duty: known.duty, weight, ..node_info(known.id, accepted_at, registration) }
    }

    fn register_known(
        &mut self,
        view: &View,
        known: &NodeInfo,
        registration: &Registration,
        key: DirectoryKey,
    ) -> Outcome {
        let node = known.id;
        let stale = Refusal::StaleDirectory { node, presented: registration.incarnation, used: known.incarnation };
        if registration.incarnation < known.incarnation {
            return Err(stale);
        }
        // A node that version 0.1 has registered has no key in the state. Its next registration brings one.
        if self.directory_keys.get(&node).is_some_and(|known| *known != key) {
            return Err(Refusal::Registration(format!(
                "the data directory is not the one of node {node}; use that one, or start with an empty --data-dir to \
                 join as a new node"
            )));
        }
        let seen = registration.highest_epoch.0.max(registration.highest_promised.0);
        if seen > view.epoch.0 {
            if seen - view.epoch.0 > EPOCHS_LOST_MAX {
                return Err(Refusal::Registration(format!(
                    "node {node} has seen epoch {seen}, but these viewleaders are at {}; if `dhtctl recover` has replaced \
                     them, stop them; otherwise the node's data directory is damaged: start with an empty --data-dir to \
                     join as a new node",
                    view.epoch.0
                )));
            }
            return Err(Refusal::SawLaterEpoch { node, seen: Epoch(seen), ours: view.epoch });
        }
        // P33 (a new group): a new group knows no nonces, so each node's first registration counts as a new start.
        if registration.incarnation > known.incarnation || !self.nonces.contains_key(&node) {
            // P11 (one content per term and seq): the restarted process does not remember what it did in its terms. It
            // gets a new term wherever it is primary, and must ignore all terms up to the present epoch.
            let accepted_at = view.epoch;
            self.nonces.insert(node, registration.nonce);
            let info = self.known_info(known, accepted_at, registration);
            self.next_epoch(|view, term| {
                view.nodes.insert(node, info);
                let partitions = (0..).zip(&view.configurations);
                let led = partitions.filter(|(_, configuration)| configuration.primary() == Some(node));
                for partition in led.map(|(partition, _)| partition).collect::<Vec<usize>>() {
                    if let Some(configuration) = view.configurations.get_mut(partition) {
                        begin_term(configuration, term, None);
                    }
                }
            });
            return Ok(Done::Registered { node, accepted_at });
        }
        if self.nonces.get(&node) != Some(&registration.nonce) {
            return Err(stale);
        }
        let info = self.known_info(known, known.accepted_at, registration);
        if info != *known {
            self.next_epoch(|view, _| {
                view.nodes.insert(node, info);
            });
        }
        Ok(Done::Registered { node, accepted_at: known.accepted_at })
    }
}

fn node_info(id: NodeId, accepted_at: Epoch, registration: &Registration) -> NodeInfo {
    NodeInfo {
        id,
        address: registration.address.clone(),
        http_address: registration.http_address.clone(),
        zone: registration.zone.clone(),
        weight: registration.weight,
        incarnation: registration.incarnation,
        accepted_at,
        alive: true,
        duty: Duty::Active,
    }
}

fn check_registration(registration: &Registration) -> Result<(), Refusal> {
    let refuse = |what: String| Err(Refusal::Registration(what));
    let is_address = |address: &str| {
        address.len() <= NAME_BYTES_MAX
            && address
                .rsplit_once(':')
                .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0))
    };
    if !is_address(&registration.address) {
        let address = shortened(&registration.address);
        return refuse(format!(
            "invalid address {address:?}; set --advertise to the HOST:PORT where others reach this node"
        ));
    }
    if !registration.http_address.is_empty() && !is_address(&registration.http_address) {
        let address = shortened(&registration.http_address);
        return refuse(format!("invalid address {address:?} of the HTTP gateway; it must be HOST:PORT"));
    }
    if registration.zone.len() > NAME_BYTES_MAX {
        return refuse(format!("--zone is longer than {NAME_BYTES_MAX} bytes"));
    }
    if registration.weight == 0 {
        return refuse("--weight must be at least 1".into());
    }
    if registration.incarnation.0 == 0 {
        return refuse("invalid start count 0; the first start has number 1".into());
    }
    if registration.node.is_some() && registration.cluster == ClusterId::NONE {
        return refuse(
            "the data directory is damaged: it has a node ID but no cluster ID; start with an empty --data-dir".into(),
        );
    }
    // Without this check, any process could stop the whole group by claiming a high epoch.
    let has_seen_something = registration.highest_epoch > Epoch(0) || registration.highest_promised > Term(0);
    if registration.node.is_none() && has_seen_something {
        return refuse(
            "the data directory is damaged: it contains views but no node ID; start with an empty --data-dir".into(),
        );
    }
    Ok(())
}

fn shortened(text: &str) -> String {
    text.chars().take(80).collect()
}
