//! Keeps a stream to every peer up, and reports peers that are gone.
//!
//! The node with the lower id dials, the other waits. A node that loses a stream finds out why: a refused connection is
//! evidence for the viewleader that the peer's process has ended. A slow peer is no evidence.

use crate::basics::identity::AcceptedIdentity;
use crate::messaging::outbox::peer::{PeerOutbox, SenderIdentity, StreamNumber};
use crate::messaging::outbox::peers::PeerOutboxes;
use crate::messaging::promise_counter::PromiseCounter;
use crate::messaging::reports::Reports;
use crate::messaging::shard_inbox::{ShardInput, Shards};
use crate::peers::stream::{self, Inbound, Outbound};
use crate::store::disk::own_history::OwnHistory;
use daemon::{AgreedClock, KnownMarks};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tls::Identity;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use types::limits::MESSAGE_BYTES_MAX;
use types::{Incarnation, LogMark, NodeId, View};
use wire::connection::{PATIENT_KEEP_ALIVE_TIMEOUT, SILENCE_MAX};
use wire::redials::LONG_OUTAGE;
use wire::routes::Routes;
use wire::v1::peer_client::PeerClient;
use wire::{Backoff, Connector, Meter, connection, v1};

/// The pauses between attempts to dial.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(200));
/// P108 (long outages): the pause if a peer stays dead, or keeps refusing. News of the peer in a view ends it.
const LONG_PAUSE: Duration = Duration::from_secs(2);
/// How long a probe may take that finds out whether something listens at a peer's address.
const PROBE_MAX: Duration = Duration::from_millis(300);
/// The sockets of a killed process close one after the other, so its address is tried several times.
const PROBES: u32 = 3;
const PROBE_EVERY: Duration = Duration::from_millis(15);

pub(crate) struct PeerStreams {
    pub(crate) identity: AcceptedIdentity,
    pub(crate) outboxes: Arc<PeerOutboxes>,
    pub(crate) shards: Shards,
    pub(crate) promises: Arc<PromiseCounter>,
    pub(crate) reports: Arc<Reports>,
    pub(crate) view: watch::Receiver<Arc<View>>,
    pub(crate) connector: Connector,
    pub(crate) routes: Routes,
    pub(crate) agreed_clock: AgreedClock,
    pub(crate) history: Arc<OwnHistory>,
    pub(crate) marks: KnownMarks,
    pub(crate) redis_port: Option<u16>,
}

impl PeerStreams {
    /// Gives every other node of the view an outbox, and starts a dialling task for each peer with a higher ID. Runs until the node ends.
    pub(crate) async fn follow_view(self: Arc<Self>) {
        let mut dialling: BTreeMap<NodeId, JoinHandle<()>> = BTreeMap::new();
        let mut changes = self.view.clone();
        let mut known: Vec<NodeId> = Vec::new();
        // Few views add or remove a node.
        while let Ok(view) = changes.wait_for(|view| !view.nodes.keys().eq(&known)).await.map(|view| view.clone()) {
            known = view.nodes.keys().copied().collect();
            for node in view.nodes.keys().filter(|node| **node != self.identity.node) {
                if self.outboxes.get(*node).is_some() {
                    continue;
                }
                let outbox = Arc::new(PeerOutbox::new(*node, self.sender()));
                self.outboxes.insert(outbox.clone());
                if self.identity.node < *node {
                    let peers = self.clone();
                    dialling.insert(*node, tokio::spawn(async move { peers.keep_dialling(&outbox).await }));
                }
                self.notify_shards(*node).await;
            }
            for outbox in self.outboxes.all() {
                if !view.nodes.contains_key(&outbox.peer()) {
                    self.outboxes.remove(outbox.peer());
                    if let Some(task) = dialling.remove(&outbox.peer()) {
                        task.abort();
                    }
                    outbox.close();
                    self.notify_shards(outbox.peer()).await;
                }
            }
        }
        for task in dialling.into_values() {
            task.abort();
        }
        for outbox in self.outboxes.all() {
            outbox.close();
        }
    }

    fn sender(&self) -> SenderIdentity {
        SenderIdentity {
            cluster: self.identity.cluster_bytes(),
            node: self.identity.node,
            incarnation: self.identity.incarnation,
            synced: self.history.position.clone(),
            marks: self.marks.clone(),
            redis_port: self.redis_port,
        }
    }

    /// The nodes of the view that have greeted this one.
    pub(crate) fn introduced(&self) -> Vec<dispatcher::Peer> {
        self.outboxes.all().iter().filter_map(|outbox| outbox.introduction()).collect()
    }

    pub(crate) async fn notify_shards(&self, peer: NodeId) {
        self.shards.broadcast(|| ShardInput::PeerStreamChanged(peer)).await;
    }

    pub(super) fn address(&self, peer: NodeId) -> Option<String> {
        self.view.borrow().nodes.get(&peer).map(|node| node.address.clone())
    }

    /// The peer's incarnation according to this node's view.
    fn newest_incarnation(&self, peer: NodeId) -> Incarnation {
        self.view.borrow().nodes.get(&peer).map_or(Incarnation(0), |node| node.incarnation)
    }

    async fn keep_dialling(&self, outbox: &Arc<PeerOutbox>) {
        let peer = outbox.peer();
        let mut backoff = BACKOFF;
        let (mut view, mut failing_since) = (self.view.clone(), None);
        loop {
            let Some(known) = view.borrow().nodes.get(&peer).cloned() else { return };
            let address = known.address.clone();
            match self.dial(outbox, &address).await {
                Ok(ended) => {
                    tracing::info!(%peer, address, why = ended, "the stream to a peer ended");
                    self.notify_shards(peer).await;
                    backoff.reset();
                    failing_since = None;
                }
                Err(NotDialled { refused, why }) => {
                    if refused {
                        self.reports.incidents.suspect(peer);
                    }
                    let since = failing_since.get_or_insert_with(|| {
                        tracing::info!(%peer, address, why, "cannot reach a peer; trying again");
                        Instant::now()
                    });
                    if since.elapsed() >= LONG_OUTAGE && (refused || !known.alive) {
                        let news = async { view.wait_for(|view| view.nodes.get(&peer) != Some(&known)).await.is_ok() };
                        if tokio::time::timeout(LONG_PAUSE, news).await.is_ok() {
                            (backoff, failing_since) = (BACKOFF, None);
                        }
                    }
                }
            }
            tokio::time::sleep(backoff.next_pause()).await;
        }
    }

    /// Connects, greets and runs the stream. If the stream came up, returns `Ok` with the reason why it ended.
    async fn dial(&self, outbox: &Arc<PeerOutbox>, address: &str) -> Result<String, NotDialled> {
        let meter = Meter::default();
        let connector = self.connector.expecting(Identity::Node(outbox.peer())).metered(meter.clone());
        let endpoint = connection::endpoint(address).map_err(NotDialled::other)?;
        let endpoint = endpoint.keep_alive_timeout(PATIENT_KEEP_ALIVE_TIMEOUT);
        let channel = connector.connect(&endpoint).await.map_err(|error| NotDialled {
            refused: connection::is_refused(&error),
            why: connection::root_cause(&error),
        })?;
        let mut client = PeerClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
        let outbound = Outbound::attach(outbox.clone());
        let number = outbound.number();
        let begun = async {
            let answer = client.exchange(outbound).await.map_err(|status| connection::status_text(&status))?;
            let mut inbound = answer.into_inner();
            let greeting = stream::greeting(&mut inbound).await?;
            Ok::<_, String>((self.take_greeting(outbox, &greeting)?, inbound))
        };
        let running = async {
            let (from, inbound) = begun.await.map_err(NotDialled::other)?;
            Ok(self.run(outbox, number, from, (inbound, meter.clone())).await)
        };
        // P78 (slow is not dead): HTTP/2's own pings wait behind the data.
        let ended = tokio::select! {
            ended = running => ended,
            () = meter.silent_for(SILENCE_MAX) => Ok("the peer is silent".to_owned()),
        };
        outbox.detach(number);
        ended
    }

    /// Checks a peer's greeting, and returns the peer's incarnation.
    ///
    /// # Errors
    /// One line that says what does not match.
    pub(crate) fn take_greeting(&self, outbox: &PeerOutbox, greeting: &v1::PeerBatch) -> Result<Incarnation, String> {
        outbox.check(greeting, None)?;
        let from = Incarnation(greeting.from_incarnation);
        self.check_start(outbox.peer(), from)?;
        let address = self.address(outbox.peer()).unwrap_or_default();
        // P32 (stale copies).
        if !self.history.check(greeting.confirmed.map(Into::into), &address) {
            return Err("it proves that this node runs on a stale copy".to_owned());
        }
        outbox.introduce(greeting);
        Ok(from)
    }

    /// Runs a stream after the greetings, until it ends. Returns why it did.
    pub(crate) async fn run(
        &self,
        outbox: &PeerOutbox,
        number: StreamNumber,
        from: Incarnation,
        inbound: (Inbound, Meter),
    ) -> String {
        self.reports.incidents.trust(outbox.peer());
        tracing::info!(peer = %outbox.peer(), address = self.address(outbox.peer()), "the stream with a peer is up");
        outbox.ask_clock(self.agreed_clock.ask());
        let on_batch = |batch: &v1::PeerBatch| {
            // The mark is not taken from the greeting: a peer on a stale copy must receive the old mark before its own can replace it.
            self.marks.note(outbox.peer(), LogMark { start: from, position: batch.synced });
            if let Some(answer) = self.agreed_clock.answer(batch.clock_question, &[]) {
                outbox.tell_clock(answer);
            }
            if let Some(answer) = &batch.clock_answer
                && let Some(address) = self.address(outbox.peer())
            {
                self.agreed_clock.hear(&address, answer);
            }
        };
        stream::run(outbox, number, from, inbound, &self.shards, &self.promises, on_batch).await
    }

    /// P20 (node registration): refuses a peer if the view names a newer incarnation of it, because that process should have ended.
    ///
    /// # Errors
    /// One line that names both incarnations.
    fn check_start(&self, peer: NodeId, start: Incarnation) -> Result<(), String> {
        let newest = self.newest_incarnation(peer);
        if start < newest {
            return Err(format!("it is start {} of {peer}, the view has {}", start.0, newest.0));
        }
        Ok(())
    }

    /// Finds out whether a peer refuses connections. Called after the loss of a stream that the peer had dialled.
    pub(crate) async fn probe(&self, outbox: &PeerOutbox) {
        let peer = outbox.peer();
        for _ in 0..PROBES {
            tokio::time::sleep(PROBE_EVERY).await;
            let Some(address) = self.address(peer) else { return };
            if outbox.delivery_period().is_some() {
                return;
            }
            let outcome = tokio::time::timeout(PROBE_MAX, TcpStream::connect(&address)).await;
            if let Ok(Err(error)) = outcome
                && error.kind() == io::ErrorKind::ConnectionRefused
            {
                self.reports.incidents.suspect(peer);
                return;
            }
        }
    }
}

struct NotDialled {
    refused: bool,
    why: String,
}

impl NotDialled {
    fn other(why: String) -> NotDialled {
        NotDialled { refused: false, why }
    }
}
