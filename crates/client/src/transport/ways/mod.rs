//! P73 (client tunnels): how this client reaches each server, directly or through a relay.
//!
//! Every connection of a client is opened here. If a server can't be reached directly, the client asks servers that it does
//! reach for a tunnel, and remembers the one that works. Later it returns to the direct way, if that answers again. A
//! tunnel carries an ordinary connection, so nothing else in the library needs to know.
//!
//! The time limits for connecting grow with the distance to the cluster: see [`Ways::stretch`].

mod connection;
mod table;

pub(crate) use connection::Line;

use connection::Watched;
use futures::future::{BoxFuture, select_ok};
use futures::{FutureExt, TryFutureExt};
use std::io::{self, ErrorKind};
use std::sync::{Arc, Weak};
use std::time::Duration;
use table::Table;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;
use tonic::transport::Endpoint;
use types::ClusterId;
use types::access::Sender;
use wire::connection::{PATIENT_KEEP_ALIVE_TIMEOUT, SILENCE_MAX, root_cause, status_text};
use wire::connector::{CONNECTION_MAX, Dial, Dialled};
use wire::foreign_servers::for_cluster;
use wire::sender::signed;
use wire::v1::relay_client::RelayClient;
use wire::{Backoff, Connector, Link, tunnel, v1};

/// The round trips for which a stretched limit has room: for TCP, TLS, HTTP/2, and a call.
const ROUND_TRIPS: u32 = 4;
/// The longest round trip that the client can measure, and so adapt to.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(3);
/// For reaching the relay, and for the relay to reach the server.
const TUNNEL_MAX: Duration = Duration::from_secs(3);
/// The pauses between attempts to return to a direct way.
const RETURN_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));

/// For connections through [`Ways`], which notices a silent server by itself.
pub(crate) fn endpoint(address: &str) -> Result<Endpoint, String> {
    Ok(wire::connection::endpoint(address)?.keep_alive_timeout(PATIENT_KEEP_ALIVE_TIMEOUT))
}

#[derive(Debug)]
pub(crate) struct Ways {
    /// As the program has given it.
    base: Connector,
    /// Signals only when the way to a server changes.
    table: watch::Sender<Table>,
    /// The server that was last said to run.
    named: watch::Sender<String>,
}

/// A connection, and the relay that it leads through.
type Opened = (Link, Option<String>);

impl Ways {
    pub(crate) fn new(base: &Connector, given: &[String]) -> Arc<Ways> {
        let table = watch::Sender::new(Table::new(given));
        Arc::new(Ways { base: base.with_own_names(), table, named: watch::Sender::default() })
    }

    pub(crate) fn base(&self) -> &Connector {
        &self.base
    }

    /// For HTTP/2 only, because its connections end if they are silent. `line` learns what happens on them.
    pub(crate) fn connector(self: &Arc<Ways>, line: &Line) -> Connector {
        self.base.dialing(Arc::new(Dialer { ways: self.clone(), line: line.clone(), may_relay: true }))
    }

    fn direct_connector(self: &Arc<Ways>) -> Connector {
        self.base.dialing(Arc::new(Dialer { ways: self.clone(), line: Line::default(), may_relay: false }))
    }

    /// What a limit has to be for this client, if it is enough beside the servers.
    pub(crate) fn stretch(&self, limit: Duration) -> Duration {
        // Whole milliseconds, because errors name their limits.
        limit + Duration::from_millis((ROUND_TRIPS * self.table.borrow().round_trip).as_millis() as u64)
    }

    /// P108 (long outages): the view has changed, so servers that were away may be back.
    pub(crate) fn expect_returns(&self) {
        self.note(|table| table.redials.hurry());
    }

    /// Relays let only users of their cluster through.
    pub(crate) fn set_sender(&self, sender: &Sender) {
        self.note(|table| table.caller.0 = sender.clone());
    }

    pub(crate) fn set_cluster(&self, cluster: ClusterId) {
        self.note(|table| table.caller.1 = cluster);
    }

    /// Another server says that this one runs. So a relay may help now, even if none has before.
    pub(crate) fn is_said_to_run(&self, address: &str) {
        self.note(|table| table.hurry(address));
        self.named.send_replace(address.to_owned());
    }

    /// Changes the table, and tells the connections if a way has changed.
    fn note<T: Default>(&self, change: impl FnOnce(&mut Table) -> T) -> T {
        table::note(&self.table, change)
    }

    async fn open(self: Arc<Ways>, address: String) -> io::Result<Opened> {
        let (known_relay, is_mute) = self.note(|table| (table.relay_to_try(&address), table.is_mute(&address)));
        if let Some(relay) = known_relay
            && let Some(opened) = self.through(relay, &address).await
        {
            return Ok(opened);
        }
        if is_mute && let Some(opened) = self.clone().search(address.clone()).await {
            return Ok(opened);
        }
        let failure = tokio::select! {
            biased;
            direct = self.directly(&address) => match direct {
                Ok(link) => return Ok((link, None)),
                Err(failure) => failure,
            },
            opened = self.search_once_named(&address) => return Ok(opened),
        };
        // A refusal by a server that has answered before means that it has ended, unless a firewall is new. A failover must
        // neither wait for a search, nor have all clients search at once.
        let has_ended = failure.kind() == ErrorKind::ConnectionRefused && self.note(|it| it.has_answered(&address));
        if !has_ended {
            return self.search_or_explain(address, failure).await;
        }
        if self.note(|table| table.has_failed_for_long(&address, Instant::now())) {
            tokio::spawn(self.search(address));
        }
        Err(failure)
    }

    /// Runs beside a direct attempt. A lease may not outlast that attempt's limit and a search after it.
    async fn search_once_named(self: &Arc<Ways>, address: &str) -> Opened {
        let mut named = self.named.subscribe();
        loop {
            let is_named = named.changed().await.is_ok() && *named.borrow() == address;
            if is_named && let Some(opened) = self.clone().search(address.to_owned()).await {
                return opened;
            }
        }
    }

    async fn search_or_explain(self: Arc<Ways>, address: String, failure: io::Error) -> io::Result<Opened> {
        if let Some(opened) = self.clone().search(address.clone()).await {
            return Ok(opened);
        }
        Err(match self.note(|table| table.refusal(&address)) {
            Some(refusal) => io::Error::new(failure.kind(), format!("{}, and {refusal}", root_cause(&failure))),
            None => failure,
        })
    }

    async fn directly(self: &Arc<Ways>, address: &str) -> io::Result<Link> {
        self.note(|table| table.redials.admit(address).err()).map_or(Ok(()), Err)?;
        let outcome = self.measured(address, self.stretch(CONNECTION_MAX)).await;
        if let Err(error) = &outcome {
            self.note(|table| table.failed(address, error, Instant::now()));
            if error.kind() == ErrorKind::TimedOut && self.note(|table| table.begin_to_measure(address)) {
                // Callers go on to the next server at once. If this one is only far away, their next attempt waits longer.
                let (ways, address) = (self.clone(), address.to_owned());
                tokio::spawn(async move {
                    let _only_measures = ways.measured(&address, ROUND_TRIP_MAX).await;
                    ways.note(|table| table.measuring.remove(&address));
                });
            }
        }
        outcome
    }

    async fn measured(&self, address: &str, limit: Duration) -> io::Result<Link> {
        let Dialled { link, round_trip } = self.base.dial_within(address, limit).await;
        // A quick refusal may come from a firewall nearby. A slow one shows that the next attempt has to wait for it.
        if let Some(took) = round_trip.filter(|took| link.is_ok() || *took >= CONNECTION_MAX) {
            self.note(|table| table.connected_in(took.min(ROUND_TRIP_MAX)));
        }
        link
    }

    /// Asks a few servers for a tunnel, unless that was done a moment ago.
    async fn search(self: Arc<Ways>, address: String) -> Option<Opened> {
        let relays = self.note(|table| table.begin_search(&address, Instant::now()));
        if relays.is_empty() {
            return None;
        }
        let mut search = Search { ways: &self, address: &address, is_complete: false };
        let ask = |relay| self.tunnel(relay, &address).map(|opened| opened.ok_or(())).boxed();
        let found = select_ok(relays.into_iter().map(ask)).map_ok(|(opened, _)| opened).await.ok();
        search.is_complete = true;
        drop(search);
        found.inspect(|opened| self.remember(&address, opened))
    }

    async fn through(self: &Arc<Ways>, relay: String, address: &str) -> Option<Opened> {
        self.tunnel(relay, address).await.inspect(|opened| self.remember(address, opened))
    }

    /// Each tunnel has a connection of its own, so none waits for another, and a load balancer can spread them.
    async fn tunnel(self: &Arc<Ways>, relay: String, address: &str) -> Option<Opened> {
        let channel = self.direct_connector().connect_lazy(&endpoint(&relay).ok()?);
        let caller = self.table.borrow().caller.clone();
        let opening = Box::pin(tunnel::open_for_client(channel, address, caller));
        let status = match timeout(self.stretch(TUNNEL_MAX), opening).await.ok()? {
            Ok(stream) => return Some((Link::over(stream), Some(relay))),
            Err(status) => status,
        };
        tracing::debug!(address, relay, why = status_text(&status), "no tunnel");
        let why = match status.code() {
            Code::ResourceExhausted | Code::OutOfRange | Code::PermissionDenied => status_text(&status),
            _ => return None,
        };
        self.note(|table| table.refused(address, format!("{relay} gives no tunnel to it: {why}")));
        None
    }

    fn remember(self: &Arc<Ways>, address: &str, (_, relay): &Opened) {
        if self.note(|table| table.relayed(address, relay.clone())) {
            tokio::spawn(return_to_direct_ways(Arc::downgrade(self)));
        }
    }

    /// Whether a server of this cluster answers at the address.
    async fn answers_directly(&self, address: &str) -> bool {
        let Ok(endpoint) = wire::connection::endpoint(address) else { return false };
        let (sender, cluster) = self.table.borrow().caller.clone();
        let mut server = RelayClient::new(self.base.connect_lazy(&endpoint));
        let answer = timeout(TUNNEL_MAX, server.ping(for_cluster(cluster, signed(&sender, v1::RelayPing {})))).await;
        answer.is_ok_and(|answer| answer.is_ok())
    }
}

/// Tells the table that a search has ended, also if it was cancelled.
struct Search<'a> {
    ways: &'a Ways,
    address: &'a str,
    is_complete: bool,
}

impl Drop for Search<'_> {
    fn drop(&mut self) {
        self.ways.note(|table| table.end_search(self.address, Instant::now(), self.is_complete));
    }
}

/// Tries one server at a time, so that a client behind a firewall doesn't keep knocking at hundreds.
async fn return_to_direct_ways(ways: Weak<Ways>) -> Option<()> {
    let (mut backoff, mut address) = (RETURN_BACKOFF, String::new());
    loop {
        sleep(backoff.next_pause()).await;
        let ways = ways.upgrade()?;
        loop {
            address = ways.note(|table| table.next_relayed(&address))?;
            if !Box::pin(ways.answers_directly(&address)).await {
                break;
            }
            ways.note(|table| table.answered(&address));
            backoff.reset();
        }
    }
}

#[derive(Debug)]
struct Dialer {
    ways: Arc<Ways>,
    line: Line,
    may_relay: bool,
}

impl Dial for Dialer {
    fn dial<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Link>> {
        Box::pin(async move {
            let (link, relay) = match self.may_relay {
                // A task of its own: a caller with little patience gives up, and its next attempt finds the way.
                true => tokio::spawn(self.ways.clone().open(address.to_owned())).await??,
                false => (self.ways.directly(address).await?, None),
            };
            Ok(Link::over(Watched::new(
                (link, relay),
                &self.ways.table,
                address,
                &self.line,
                self.ways.stretch(SILENCE_MAX),
            )))
        })
    }

    fn stretch(&self, limit: Duration) -> Duration {
        self.ways.stretch(limit)
    }
}
