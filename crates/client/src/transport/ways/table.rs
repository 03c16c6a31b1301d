//! What a client has learned about the ways to the servers.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Bound;
use std::time::Duration;
use tokio::time::Instant;
use types::ClusterId;
use types::access::Sender;
use wire::Backoff;
use wire::redials::Redials;

/// The pauses between searches for a relay to one server. It may simply be down.
const SEARCH_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(30));
/// One search asks at most this many of the given servers, and as many others.
const ASKED_MAX: usize = 2;
/// By then, a server that has ended is replaced, and hardly anybody connects to it.
const FAILOVER_TIME: Duration = Duration::from_secs(1);
/// P108 (long outages): how often one of the given servers that stay away is dialled, and one of the others.
const REDIAL_GAP: Duration = Duration::from_millis(500);
/// Servers come and go while a client runs.
const SERVERS_MAX: usize = 4096;

#[derive(Debug)]
pub(super) struct Table {
    /// The addresses that the program has given.
    given: Vec<String>,
    servers: BTreeMap<String, Way>,
    /// It is tried first for a server that has never answered directly. Whoever hides one server usually hides all.
    usual_relay: Option<String>,
    /// Counts the changes of ways.
    pub(super) changes: u64,
    searches: usize,
    is_returning: bool,
    pub(super) caller: (Sender, ClusterId),
    /// The quicker of the last two direct connections. A single lost packet makes one of them take a second.
    pub(super) round_trip: Duration,
    last_connection: Option<Duration>,
    /// The servers whose distance is being measured.
    pub(super) measuring: BTreeSet<String>,
    pub(super) redials: Redials,
}

#[derive(Debug, Default)]
struct Way {
    relay: Option<String>,
    /// The table's count when `relay` last changed.
    changed_at: u64,
    has_answered: bool,
    /// Since when direct connections fail.
    failing_since: Option<Instant>,
    /// Something accepts direct connections and says nothing, for example a proxy.
    is_mute: bool,
    search: Option<Search>,
    /// Why a relay would not help, if only an operator can change that.
    refusal: Option<String>,
}

#[derive(Debug)]
struct Search {
    /// `None` while one runs.
    next_at: Option<Instant>,
    backoff: Backoff,
}

/// Changes the table. Its receivers hear only if the way to a server changes.
pub(super) fn note<T: Default>(table: &tokio::sync::watch::Sender<Table>, change: impl FnOnce(&mut Table) -> T) -> T {
    let mut result = T::default();
    table.send_if_modified(|table| {
        let before = table.changes;
        result = change(table);
        table.changes != before
    });
    result
}

impl Table {
    pub(super) fn new(given: &[String]) -> Table {
        let given = Vec::from_iter(given.iter().map(|address| address.trim().to_owned()));
        Table {
            redials: Redials::new(REDIAL_GAP, given.clone()),
            given,
            servers: BTreeMap::new(),
            usual_relay: None,
            changes: 0,
            searches: 0,
            is_returning: false,
            caller: Default::default(),
            round_trip: Duration::ZERO,
            last_connection: None,
            measuring: BTreeSet::new(),
        }
    }

    fn way(&mut self, address: &str) -> &mut Way {
        if self.servers.len() >= SERVERS_MAX {
            self.servers.retain(|_, way| way.failing_since.is_none());
        }
        self.servers.entry(address.to_owned()).or_default()
    }

    fn is_given(&self, address: &str) -> bool {
        self.given.iter().any(|given| given == address)
    }

    fn set_relay(&mut self, address: &str, relay: Option<String>) {
        if self.way(address).relay != relay {
            tracing::info!(address, ?relay, "a server is reached another way now");
            self.changes += 1;
            let changed_at = self.changes;
            let way = self.way(address);
            (way.relay, way.changed_at) = (relay, changed_at);
        }
    }

    /// The way that has replaced this one after the table's count was `since`: a relay, or `None` for the direct one.
    pub(super) fn replacement(&self, address: &str, relay: Option<&str>, since: u64) -> Option<Option<&str>> {
        let way = self.servers.get(address).filter(|way| way.changed_at > since)?;
        Some(way.relay.as_deref()).filter(|now| *now != relay)
    }

    pub(super) fn relay_to_try(&mut self, address: &str) -> Option<String> {
        let usual = self.usual_relay.clone().filter(|_| !self.is_given(address) && !self.has_answered(address));
        self.way(address).relay.clone().or(usual)
    }

    pub(super) fn has_answered(&self, address: &str) -> bool {
        self.servers.get(address).is_some_and(|way| way.has_answered)
    }

    pub(super) fn is_mute(&self, address: &str) -> bool {
        self.servers.get(address).is_some_and(|way| way.is_mute)
    }

    pub(super) fn has_failed_for_long(&self, address: &str, now: Instant) -> bool {
        self.servers.get(address).and_then(|way| way.failing_since).is_some_and(|since| now - since >= FAILOVER_TIME)
    }

    pub(super) fn connected_in(&mut self, took: Duration) {
        self.round_trip = self.last_connection.replace(took).map_or(took, |before| before.min(took));
    }

    /// A direct connection has brought its first byte.
    pub(super) fn answered(&mut self, address: &str) {
        self.redials.answered(address);
        self.set_relay(address, None);
        let way = self.way(address);
        *way = Way { has_answered: true, changed_at: way.changed_at, ..Way::default() };
        if !self.is_given(address) {
            self.usual_relay = None;
        }
    }

    /// No direct connection could be opened.
    pub(super) fn failed(&mut self, address: &str, error: &io::Error, now: Instant) {
        self.redials.failed(address, error);
        let way = self.way(address);
        way.failing_since.get_or_insert(now);
        way.is_mute = false;
    }

    /// A direct connection has ended without a byte.
    pub(super) fn was_mute(&mut self, address: &str, error: &io::Error) {
        self.redials.failed(address, error);
        self.way(address).is_mute = true;
    }

    /// A tunnel is open. Returns whether somebody has to begin looking after the direct ways.
    pub(super) fn relayed(&mut self, address: &str, relay: Option<String>) -> bool {
        if !self.has_answered(address) {
            self.usual_relay.clone_from(&relay);
        }
        self.set_relay(address, relay);
        let way = self.way(address);
        (way.search, way.refusal) = (None, None);
        !std::mem::replace(&mut self.is_returning, true)
    }

    /// The next server that is reached through a relay, in a circle. After `None`, nobody looks after them.
    pub(super) fn next_relayed(&mut self, after: &str) -> Option<String> {
        let later = self.servers.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        let next = later.chain(&self.servers).find(|(_, way)| way.relay.is_some()).map(|(address, _)| address.clone());
        self.is_returning = next.is_some();
        next
    }

    /// The servers to ask: some that answer directly, each in its turn. None if a search is not due.
    pub(super) fn begin_search(&mut self, address: &str, now: Instant) -> Vec<String> {
        let answers = |(other, way): &(&String, &Way)| {
            *other != address && way.has_answered && way.failing_since.is_none() && way.relay.is_none()
        };
        let answering = self.servers.iter().filter(answers).map(|(other, _)| other);
        let kinds: (Vec<_>, Vec<_>) = answering.partition(|other| self.is_given(other));
        let in_turn = |kind: Vec<&String>| -> Vec<String> {
            let first = self.searches * ASKED_MAX;
            (first..first + kind.len().min(ASKED_MAX)).map(|index| kind[index % kind.len()].clone()).collect()
        };
        let mut relays = [in_turn(kinds.0), in_turn(kinds.1)].concat();
        // An only entrance may be a load balancer, and one of the nodes behind it may be cut off.
        if let [only] = &relays[..] {
            relays.push(only.clone());
        }
        let search = self.way(address).search.get_or_insert(Search { next_at: Some(now), backoff: SEARCH_BACKOFF });
        if relays.is_empty() || search.next_at.take_if(|at| *at <= now).is_none() {
            return Vec::new();
        }
        self.searches += 1;
        relays
    }

    /// After a search that was cancelled, the next one is due at once.
    pub(super) fn end_search(&mut self, address: &str, now: Instant, is_complete: bool) {
        if let Some(search) = &mut self.way(address).search {
            search.next_at = Some(if is_complete { now + search.backoff.next_pause() } else { now });
        }
    }

    /// Lets the next search come soon.
    pub(super) fn hurry(&mut self, address: &str) {
        if let Some(Search { next_at: Some(at), backoff }) = &mut self.way(address).search {
            backoff.reset();
            *at = (*at).min(Instant::now() + backoff.next_pause());
        }
    }

    pub(super) fn refused(&mut self, address: &str, why: String) {
        self.way(address).refusal = Some(why);
    }

    /// Not for a server that has answered before: it is much more likely down than hidden.
    pub(super) fn refusal(&self, address: &str) -> Option<String> {
        let is_hidden = |way: &&Way| {
            !way.has_answered && self.servers.iter().all(|(it, way)| !way.has_answered || self.is_given(it))
        };
        self.servers.get(address).filter(is_hidden).filter(|_| !self.is_given(address))?.refusal.clone()
    }

    /// A connection has timed out. Returns whether the caller should find out how long one takes. One measurement at a time is
    /// enough, except at first: a server that is down must not keep the client from learning the distance of the others.
    pub(super) fn begin_to_measure(&mut self, address: &str) -> bool {
        (self.last_connection.is_none() || self.measuring.is_empty()) && self.measuring.insert(address.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn behind_a_door() -> Table {
        let mut table = Table::new(&["door:1".to_owned()]);
        table.answered("door:1");
        table
    }

    /// Guards against a timeout for each of hundreds of hidden servers, and against a detour that outlasts its reason.
    #[test]
    fn the_relay_of_one_hidden_server_is_tried_first_for_the_others() {
        let mut table = behind_a_door();
        assert!(table.relayed("a:1", Some("door:1".to_owned())), "the direct ways have to be tried again");
        assert_eq!([table.relay_to_try("b:1"), table.relay_to_try("door:1")], [Some("door:1".to_owned()), None]);
        assert_eq!(table.next_relayed("a:1").as_deref(), Some("a:1"));
        let before = table.changes;
        table.answered("a:1");
        assert_eq!(table.replacement("a:1", Some("door:1"), before), Some(None));
        assert_eq!([table.relay_to_try("a:1"), table.relay_to_try("b:1"), table.next_relayed("")], [None, None, None]);
    }

    /// Guards against clients that keep the servers busy with tunnels to one that is down.
    #[test]
    fn searches_become_rare_and_ask_only_servers_that_answer() {
        let (mut table, began) = (behind_a_door(), Instant::now());
        table.answered("down:1");
        table.failed("down:1", &io::ErrorKind::TimedOut.into(), began);
        let mut asked = Vec::new();
        for now in (0..6000).map(|step| began + step * Duration::from_millis(10)) {
            let relays = table.begin_search("a:1", now);
            if !relays.is_empty() {
                assert!(table.begin_search("a:1", now).is_empty(), "one search at a time");
                table.end_search("a:1", now, true);
                asked.push(relays);
            }
        }
        assert_eq!(asked, [["door:1"; 2]; 10]);
    }
}
