//! Watches a few other nodes, and reports to the viewleader which of them don't answer. P19 (failover).
//!
//! A machine that loses power closes no connection. The viewleader misses its heartbeats, but can't know whether only the link
//! between the two is down. The node's witnesses ([`types::witnesses`]) can find that out.
//!
//! A node also counts as silent if it keeps sending, but says that nothing reaches it.
//!
//! Peers that this node doesn't watch are pinged only when their streams fall quiet, or carry much. If any ping stays unanswered,
//! [`crate::peers::detours`] searches for another route to the peer.

use crate::peers::supervisor::PeerStreams;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::MissedTickBehavior;
use types::NodeId;
use types::witnesses::watched_by;

const CHECK_EVERY: Duration = Duration::from_millis(25);
/// A node that has been silent for this long is pinged.
const PING_AFTER: Duration = Duration::from_millis(75);
/// A node that has been silent for this long is reported to the viewleader.
const SILENT_AFTER: Duration = Duration::from_millis(200);
const _: () = assert!(wire::timing::fits(2, PING_AFTER, SILENT_AFTER), "one lost answer would make a node silent");
/// An idle peer sends something once a second. After this much silence, it is pinged even if its stream was not in use.
const IDLE_PING_AFTER: Duration = Duration::from_millis(1_200);
/// A ping that is not answered within this time starts the search for a detour.
const PONG_MAX: Duration = Duration::from_millis(70);
/// If this much time passes between two checks, this node was stalled, and answers may be waiting unread.
const LATE: Duration = Duration::from_millis(75);

impl PeerStreams {
    /// Runs until the node ends.
    pub(crate) async fn watch_peers(self: Arc<Self>) {
        let mut view = self.view.clone();
        view.mark_changed();
        let mut watched: Vec<Watched> = Vec::new();
        let (mut checked, mut late) = (Instant::now(), Instant::now());
        let mut clock_question = 0;
        let mut checks = tokio::time::interval(CHECK_EVERY);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            checks.tick().await;
            // An error means that the node is ending.
            if view.has_changed().unwrap_or(false) {
                let view = view.borrow_and_update();
                let alive = view.nodes.values().filter(|node| node.alive).map(|node| node.id).collect();
                let nodes = watched_by(self.identity.node, &alive);
                watched = nodes.map(|node| Watched { node, pinged: None }).collect();
            }
            if checked.elapsed() > LATE {
                late = Instant::now();
            }
            checked = Instant::now();
            let silent = watched.iter_mut().filter_map(|peer| self.check_silence(peer, late).then_some(peer.node));
            let silent: BTreeSet<NodeId> = silent.collect();
            if self.reports.silent_peers.send_replace(silent.clone()) != silent {
                self.reports.hurry.notify_one();
            }
            self.suspect_late_peers();
            self.outboxes.measure_delays();
            // P30 (agreed time).
            if self.agreed_clock.ask_again(&mut clock_question) != 0 {
                self.outboxes.all().iter().for_each(|outbox| outbox.ask_clock(clock_question));
            }
        }
    }

    fn suspect_late_peers(&self) {
        for outbox in self.outboxes.all() {
            outbox.ping_if_due(PING_AFTER, IDLE_PING_AFTER);
            if outbox.awaits_pong_for().is_some_and(|waited| waited > PONG_MAX)
                && let Some(address) = self.address(outbox.peer())
            {
                self.routes.suspect(&address);
            }
        }
    }

    /// Pings the peer if it is quiet, and returns whether it counts as silent. Silence before `late`, this task's last stall,
    /// doesn't count.
    fn check_silence(&self, peer: &mut Watched, late: Instant) -> bool {
        let Some(outbox) = self.outboxes.get(peer.node) else { return false };
        let silence = outbox.silence();
        let is_quiet = silence.is_none_or(|silence| silence > PING_AFTER);
        if is_quiet && peer.pinged.is_none_or(|pinged| pinged.elapsed() > PING_AFTER) {
            outbox.ping();
            peer.pinged = Some(Instant::now());
        }
        silence.is_some_and(|silence| silence.min(late.elapsed()) > SILENT_AFTER)
    }
}

struct Watched {
    node: NodeId,
    pinged: Option<Instant>,
}
