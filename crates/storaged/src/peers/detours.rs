//! Finds a way around a partial network cut. P19 (failover).
//!
//! If two servers can't reach each other, a third one often reaches both. A new primary doesn't help then, because the
//! same replicas still can't talk. So the node connects through the third server, its *relay*:
//!
//! 1. A stream, the session or a new connection reports that a server is late ([`Routes::suspect`]).
//! 2. The node pings that server. If no answer comes at once, it also asks some other servers to ping it.
//! 3. If the server answers a relay several times in a row, but not the node, all connections to it end. They are opened again
//!    through the relay.
//! 4. When direct pings succeed again, the connections return to the direct route.
//!
//! A wrong decision never loses data, but new connections would make an overload worse. An overloaded server is late on every
//! route. So step 3 counts answers instead of measuring time, and the pings share their connections ([`Pinger`]).

use futures::future::{BoxFuture, select_ok};
use futures::{FutureExt, TryFutureExt};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;
use types::{ClusterId, View};
use wire::pinger::{PingFailure, Pinger};
use wire::routes::{Relay, Routes};
use wire::{Backoff, Connector, connection};

/// The delay between the kinds of route in a search: first the direct one, then each kind of relay in the order of preference.
const HEAD_START: Duration = Duration::from_millis(15);
/// A new relay is chosen if this many pings in a row succeed through it while no direct ping does. That is twice as many round
/// trips as a direct ping needs on a new connection.
const PINGS_TO_DETOUR: u32 = 8;
const SEARCH_MAX: Duration = Duration::from_secs(1);
/// One search asks at most this many relays of each kind.
const ASKED_MAX: usize = 4;
/// The most searches at a time. When a whole zone is lost, a node suspects many servers at once.
const SEARCHES_MAX: usize = 4;
/// The pauses between searches while a server stays suspected. P59 (known cures): a server that was away for long may return behind a
/// partial cut, and clients then wait for the next search.
const SEARCH_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// A server that was not suspected for this long counts as answering again.
const CALM_AFTER: Duration = Duration::from_millis(500);
/// A detour ends after this many successful direct pings in a row, with `PING_PAUSE` before each.
const PINGS_TO_RETURN: u32 = 3;
const PING_PAUSE: Duration = Duration::from_secs(1);

/// The servers of the cluster, as far as this node knows them.
#[derive(Clone)]
pub(crate) struct KnownServers {
    pub(crate) view: watch::Receiver<Arc<View>>,
    pub(crate) viewleaders: watch::Receiver<Vec<String>>,
    pub(crate) own_address: String,
}

impl KnownServers {
    fn cluster(&self) -> ClusterId {
        self.view.borrow().cluster
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        let mut all = self.nodes();
        all.extend_from_slice(&self.viewleaders.borrow());
        all
    }

    /// P39 (an address is no identity): a view without this node's address may name the nodes of a cluster that this one was
    /// copied from.
    fn nodes(&self) -> Vec<String> {
        let nodes: Vec<String> = self.view.borrow().nodes.values().map(|node| node.address.clone()).collect();
        if nodes.contains(&self.own_address) { nodes } else { Vec::new() }
    }
}

pub(crate) struct Detours {
    routes: Routes,
    /// Always connects directly.
    connector: Connector,
    pinger: Pinger,
    servers: KnownServers,
    searches: Semaphore,
}

impl Detours {
    pub(crate) fn new(routes: Routes, connector: Connector, servers: KnownServers) -> Detours {
        let pinger = Pinger::new(connector.clone());
        Detours { routes, connector, pinger, servers, searches: Semaphore::new(SEARCHES_MAX) }
    }

    /// Gives each suspected server a task. Runs until the node ends.
    pub(crate) async fn run(self) {
        let detours = Arc::new(self);
        let mut tasks: BTreeMap<String, (Arc<Notify>, AbortOnDropHandle<()>)> = BTreeMap::new();
        loop {
            let suspects = detours.routes.suspects().await;
            tasks.retain(|_, (_, task)| !task.is_finished());
            for target in suspects {
                let (suspected, _) = tasks.entry(target).or_insert_with_key(|target| {
                    let suspected = Arc::new(Notify::new());
                    let task = tokio::spawn(detours.clone().manage_route(target.clone(), suspected.clone()));
                    (suspected, AbortOnDropHandle::new(task))
                });
                suspected.notify_one();
            }
        }
    }

    /// Manages the route to one server. Ends when the server is reached directly and is no longer suspected.
    async fn manage_route(self: Arc<Self>, target: String, suspected: Arc<Notify>) {
        loop {
            self.search_while_suspected(&target, &suspected).await;
            tokio::select! {
                () = suspected.notified() => {}
                () = self.wait_for_direct_route(&target) => return self.choose(&target, None),
            }
        }
    }

    async fn search_while_suspected(&self, target: &str, suspected: &Notify) {
        let mut backoff = SEARCH_BACKOFF;
        loop {
            let relay = self.search(target).await;
            self.choose(target, relay);
            let next_search = Instant::now() + backoff.next_pause();
            while Instant::now() < next_search {
                if timeout(CALM_AFTER, suspected.notified()).await.is_err() {
                    return;
                }
            }
        }
    }

    async fn wait_for_direct_route(&self, target: &String) {
        let mut answers = 0;
        let is_needed = || self.routes.relay_to(target).is_some() && self.servers.addresses().contains(target);
        while answers < PINGS_TO_RETURN && is_needed() {
            sleep(PING_PAUSE).await;
            answers = if timeout(SEARCH_MAX, self.answers_directly(target)).await.is_ok() { answers + 1 } else { 0 };
        }
    }

    fn choose(&self, target: &str, relay: Option<Relay>) {
        let through = relay.as_ref().map(|relay| relay.address.clone());
        if !self.routes.set(target, relay) {
            return;
        }
        metrics::gauge!("storaged_detours").set(self.routes.relays().len() as f64);
        match through {
            Some(relay) => tracing::warn!(target, relay, "a server is only reached through another; check the network"),
            None => tracing::info!(target, "connections to a server are direct again"),
        }
    }

    /// A relay that reaches the target. `None` if the direct route works, or if no route does.
    async fn search(&self, target: &str) -> Option<Relay> {
        // The semaphore is never closed.
        let _permit = self.searches.acquire().await.ok()?;
        tokio::select! {
            biased;
            () = self.answers_directly(target) => None,
            Some(relay) = self.find_relay(target) => Some(relay),
            () = sleep(SEARCH_MAX) => None,
        }
    }

    /// Resolves only if the target's machine answers. A refusal counts: no relay helps if the process has ended.
    async fn answers_directly(&self, target: &str) {
        loop {
            // A server that was only paused may answer a relay just after the first ping has timed out.
            let again = Instant::now() + SEARCH_MAX / 4;
            match self.pinger.ping(self.servers.cluster(), target).await {
                Err(failure) if !failure.has_answered => sleep_until(again).await,
                _ => return,
            }
        }
    }

    async fn find_relay(&self, target: &str) -> Option<Relay> {
        let mut asked: Vec<BoxFuture<'_, Result<String, PingFailure>>> = Vec::new();
        for (rank, addresses) in (1..).zip(self.candidates(target)) {
            asked.extend(addresses.into_iter().map(|address| self.ask(address, target, HEAD_START * rank).boxed()));
        }
        if asked.is_empty() {
            return None;
        }
        let found = select_ok(asked).inspect_err(|failure| tracing::debug!(target, failure.why, "found no relay"));
        let (address, _) = found.await.ok()?;
        // A separate connection: if the target doesn't read, its traffic must not hold up the pings.
        let channel = self.connector.connect_lazy(&connection::endpoint(&address).ok()?);
        Some(Relay { address, channel, cluster: self.servers.cluster() })
    }

    /// Returns `relay` if the target answers through it often enough.
    async fn ask(&self, relay: String, target: &str, after: Duration) -> Result<String, PingFailure> {
        sleep(after).await;
        let is_present = self.routes.relay_to(target).as_ref() == Some(&relay);
        for _ in 0..if is_present { 1 } else { PINGS_TO_DETOUR } {
            self.pinger.ping_through(self.servers.cluster(), &relay, target).await?;
        }
        Ok(relay)
    }

    /// The relays to ask, by kind in the order of preference: the current relay, storage nodes, viewleaders. Servers that
    /// already relay for this node come first in their kind. The others are chosen at random, so that each gets its turn.
    fn candidates(&self, target: &str) -> Vec<Vec<String>> {
        let present = self.routes.relay_to(target);
        let proven: BTreeSet<String> = self.routes.relays().into_values().collect();
        let (nodes, own_address) = (self.servers.nodes(), &self.servers.own_address);
        let viewleaders = self.servers.viewleaders.borrow().clone();
        let random = RandomState::new();
        let others = [nodes, viewleaders].map(|mut addresses: Vec<String>| {
            addresses.retain(|other| other != target && other != own_address && Some(other) != present.as_ref());
            addresses.sort_by_cached_key(|address| (!proven.contains(address), random.hash_one(address)));
            addresses.truncate(ASKED_MAX);
            addresses
        });
        present.map(|present| vec![present]).into_iter().chain(others).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use daemon::relay::RelayService;
    use futures::StreamExt;
    use std::net::IpAddr;
    use std::sync::atomic::{AtomicBool, Ordering};
    use tokio::net::TcpListener;
    use tokio_stream::wrappers::TcpListenerStream;
    use types::PartitionCount;

    const CLUSTER: ClusterId = ClusterId(7);
    const NODE: [u8; 4] = [127, 0, 0, 2];

    /// A node and three viewleaders. The node's connections to the first two get no answer while `is_cut`.
    struct Bench {
        detours: Detours,
        target: String,
        bridge: String,
        is_cut: Arc<AtomicBool>,
        all: watch::Sender<Vec<String>>,
    }

    async fn server(all: &watch::Sender<Vec<String>>, is_cut: Arc<AtomicBool>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        all.send_modify(|all| all.push(address.clone()));
        let mut unanswered = Vec::new();
        let incoming = TcpListenerStream::new(listener).filter_map(move |connection| {
            let is_node =
                |stream: &tokio::net::TcpStream| stream.peer_addr().is_ok_and(|from| from.ip() == IpAddr::from(NODE));
            if is_cut.load(Ordering::Relaxed) && connection.as_ref().is_ok_and(is_node) {
                unanswered.push(connection);
                return std::future::ready(None);
            }
            std::future::ready(Some(connection))
        });
        // Like a TLS handshake, a new connection takes a few rounds of the event loop.
        let incoming = incoming.then(|connection| async {
            for _ in 0..3 {
                tokio::task::yield_now().await;
            }
            connection
        });
        let all = all.subscribe();
        let service = RelayService::server(&daemon::Environment::default(), || CLUSTER, move |_| all.borrow().clone());
        tokio::spawn(connection::server().serve_with_incoming(service, incoming));
        address
    }

    async fn bench() -> Bench {
        let (all, is_cut) = (watch::Sender::new(Vec::new()), Arc::new(AtomicBool::new(true)));
        let target = server(&all, is_cut.clone()).await;
        server(&all, is_cut.clone()).await;
        let bridge = server(&all, Arc::default()).await;
        let view = View::new(CLUSTER, PartitionCount::new(1).unwrap(), 1);
        let view = watch::channel(Arc::new(view)).1;
        let servers = KnownServers { view, viewleaders: all.subscribe(), own_address: String::new() };
        let connector = Connector::new(Some(NODE.into()), tls::Credentials::default());
        let detours = Detours::new(Routes::default(), connector, servers);
        Bench { detours, target, bridge, is_cut, all }
    }

    /// Guards against connections that wait for the end of a partial cut, and against a detour that outlasts the cut.
    #[tokio::test]
    async fn a_detour_lasts_as_long_as_the_cut() {
        let Bench { detours, target, bridge, is_cut, .. } = bench().await;
        let routes = detours.routes.clone();
        let connector = detours.connector.following(routes.clone());
        tokio::spawn(detours.run());
        let story = async {
            while Pinger::new(connector.clone()).ping(CLUSTER, &target).await.is_err() {}
            assert_eq!(routes.relay_to(&target), Some(bridge));
            is_cut.store(false, Ordering::Relaxed);
            while routes.relay_to(&target).is_some() {
                sleep(Duration::from_millis(100)).await;
            }
        };
        timeout(Duration::from_secs(30), story).await.unwrap();
    }

    /// Guards against a detour to an overloaded server: a relay's open connection is faster than a new direct one.
    #[tokio::test]
    async fn a_server_that_is_slow_on_every_way_gets_no_detour() {
        let Bench { detours, bridge, all, .. } = bench().await;
        let (started, mut address) = tokio::sync::mpsc::unbounded_channel();
        std::thread::spawn(move || {
            tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
                started.send(server(&all, Arc::default()).await).unwrap();
                while !started.is_closed() {
                    std::thread::sleep(HEAD_START * 4);
                    tokio::task::yield_now().await;
                }
            });
        });
        let target = address.recv().await.unwrap();
        while detours.pinger.ping_through(CLUSTER, &bridge, &target).await.is_err() {}
        assert!(detours.search(&target).await.is_none());
    }
}
