//! P37 (sick servers): finds out whether the nodes that this one watches can be reached as clients reach them.
//!
//! Heartbeats and pings are small, and use connections that are open already. They pass even if a node advertises the wrong
//! address, a firewall refuses new connections, or its large packets are lost. A probe is a new connection to the advertised
//! address, with more bytes in each direction than one of its packets holds.

use crate::peers::supervisor::PeerStreams;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tls::Identity;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, timeout};
use tonic::Request;
use types::witnesses::witnesses_of;
use types::{ClusterId, Duty, Incarnation, NodeId, View};
use wire::foreign_servers::for_cluster;
use wire::redials::LONG_OUTAGE;
use wire::v1::peer_client::PeerClient;
use wire::{Connector, Meter, connection, v1};

/// More than a jumbo frame holds.
static PADDING: [u8; 10 << 10] = [0; _];
const CHECK_EVERY: Duration = Duration::from_millis(100);
const PROBE_EVERY: Duration = Duration::from_secs(3);
/// The pause between probes while a node doesn't answer. Earlier probes keep running, because the node may only be busy.
const HURRIED_PROBE_EVERY: Duration = Duration::from_millis(500);
/// P108 (long outages): the pause after this many checks without an answer.
const LONG_PAUSE: Duration = Duration::from_millis(1500);
const LONG_OUTAGE_CHECKS: u32 = (LONG_OUTAGE.as_millis() / CHECK_EVERY.as_millis()) as u32;
const PROBE_MAX: Duration = Duration::from_secs(3);
/// A stream that is silent for this long may be stuck behind a large packet.
const STREAM_SILENCE_MAX: Duration = Duration::from_millis(300);
/// A peer counts as unreachable after this many checks without an answer. Counting checks instead of time means that a pause of
/// this process is not blamed on a peer.
const UNANSWERED_CHECKS_MAX: u32 = 7;

/// One incarnation of a node at one address. If any of the three changes, probing starts afresh.
type Target = (NodeId, Incarnation, String);

#[derive(Default)]
struct Watched {
    last_probe: Option<Instant>,
    /// The checks since the first unanswered probe. `None` once a probe is answered.
    unanswered_checks: Option<u32>,
}

impl PeerStreams {
    /// Runs until the node ends.
    pub(crate) async fn probe_peers(self: Arc<Self>) {
        let mut view = self.view.clone();
        view.mark_changed();
        let (mut watched, mut probes) = (BTreeMap::<Target, Watched>::new(), JoinSet::new());
        let mut checks = tokio::time::interval(CHECK_EVERY);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            checks.tick().await;
            if view.has_changed().unwrap_or(false) {
                let targets = targets(&view.borrow_and_update(), self.identity.node);
                watched = targets
                    .into_iter()
                    .map(|target| watched.remove_entry(&target).unwrap_or((target, Watched::default())))
                    .collect();
            }
            while let Some(ended) = probes.try_join_next() {
                if let Some(peer) = ended.ok().flatten().and_then(|answered| watched.get_mut(&answered)) {
                    peer.unanswered_checks = None;
                }
            }
            for (target, peer) in &mut watched {
                peer.unanswered_checks = peer.unanswered_checks.map(|checks| checks.saturating_add(1));
                let silence = self.outboxes.get(target.0).and_then(|outbox| outbox.silence());
                let is_suspect = peer.unanswered_checks.is_some() || silence.is_some_and(|it| it > STREAM_SILENCE_MAX);
                let pause = match peer.unanswered_checks {
                    Some(LONG_OUTAGE_CHECKS..) => LONG_PAUSE,
                    _ if is_suspect => HURRIED_PROBE_EVERY,
                    _ => PROBE_EVERY,
                };
                if peer.last_probe.is_none_or(|last| last.elapsed() >= pause) {
                    (peer.last_probe, peer.unanswered_checks) =
                        (Some(Instant::now()), peer.unanswered_checks.or(Some(0)));
                    let probing =
                        timeout(PROBE_MAX, probe(self.connector.clone(), self.identity.cluster, target.clone()));
                    probes.spawn(async { probing.await.ok().flatten() });
                }
            }
            let unreachable = watched.iter().filter(|(_, peer)| peer.unanswered_checks >= Some(UNANSWERED_CHECKS_MAX));
            self.reports.unreachable_peers.send_replace(unreachable.map(|((node, ..), _)| *node).collect());
        }
    }
}

/// The nodes for which `own` is a witness. This includes dead nodes: a sick node counts as dead until its witnesses reach it.
fn targets(view: &View, own: NodeId) -> Vec<Target> {
    let alive: BTreeSet<NodeId> = view.nodes.values().filter(|node| node.alive).map(|node| node.id).collect();
    let watched = view
        .nodes
        .values()
        .filter(|node| node.duty != Duty::Removed && witnesses_of(node.id, &alive).any(|it| it == own));
    watched.map(|node| (node.id, node.incarnation, node.address.clone())).collect()
}

/// Returns the target if it has answered.
async fn probe(connector: Connector, cluster: ClusterId, target: Target) -> Option<Target> {
    let (node, _, address) = &target;
    let meter = Meter::default();
    let connector = connector.expecting(Identity::Node(*node)).metered(meter.clone());
    let channel = connector.connect(&connection::endpoint(address).ok()?).await.ok()?;
    let bytes = meter.packet_bytes().unwrap_or(usize::MAX).min(PADDING.len());
    let probe = v1::PeerProbe { node: node.0, padding: Bytes::from_static(&PADDING[..bytes]) };
    PeerClient::new(channel).probe(for_cluster(cluster, Request::new(probe))).await.ok()?;
    Some(target)
}
