//! Which viewleader the node tries next.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use wire::connection;

/// A viewleader that did not answer is skipped for this long.
const SKIP_SILENT: Duration = Duration::from_secs(3);
/// A silent viewleader is tried again after this time if others still name it as the leader. Had it failed, they would have
/// elected a new leader by then.
const TRUST_HINT_AFTER: Duration = Duration::from_secs(1);
/// The most addresses that are kept besides those given at the start.
const LEARNED_MAX: usize = 16;

pub(crate) struct ViewleaderAddresses {
    /// The addresses given at the start stay, whichever viewleaders join or leave.
    given: Vec<String>,
    /// The members' addresses as the viewleaders last reported them, perhaps before this start.
    members: watch::Sender<Vec<String>>,
    /// `given` and `members` together.
    known: watch::Sender<Vec<String>>,
    /// The address at which the leader was last reported.
    leader_hint: Option<String>,
    /// Addresses that accepted a connection and then did not answer, and when.
    silent: BTreeMap<String, Instant>,
    /// Addresses that were silent since the node was last accepted.
    slow: BTreeSet<String>,
    /// Known addresses at which a server of another cluster has answered.
    foreign: BTreeSet<String>,
    next: usize,
}

impl ViewleaderAddresses {
    pub(crate) fn new(given: Vec<String>) -> ViewleaderAddresses {
        let known = watch::Sender::new(given.clone());
        ViewleaderAddresses {
            given,
            members: watch::Sender::default(),
            known,
            leader_hint: None,
            silent: BTreeMap::new(),
            slow: BTreeSet::new(),
            foreign: BTreeSet::new(),
            next: 0,
        }
    }

    /// Subscribes to all known addresses.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Vec<String>> {
        self.known.subscribe()
    }

    /// Subscribes to the members' addresses, as the viewleaders last reported them.
    pub(crate) fn subscribe_to_members(&self) -> watch::Receiver<Vec<String>> {
        self.members.subscribe()
    }

    pub(super) fn given(&self) -> &[String] {
        &self.given
    }

    /// P39 (an address is no identity): notes a foreign server. Returns whether a majority of the given addresses have a
    /// foreign server, and a majority of the members' addresses too. The addresses of replaced members may have been reused.
    pub(super) fn note_foreign_server(&mut self, address: &str) -> bool {
        self.note_silent(address);
        if self.known.borrow().iter().any(|known| known == address) && self.foreign.insert(address.to_owned()) {
            tracing::warn!(address, "a server of another cluster answers at the address of a viewleader");
        }
        let is_taken = |addresses: &[String]| {
            addresses.is_empty()
                || addresses.iter().filter(|it| self.foreign.contains(*it)).count() > addresses.len() / 2
        };
        is_taken(&self.given) && is_taken(&self.members.borrow())
    }

    pub(super) fn count(&self) -> usize {
        self.known.borrow().len()
    }

    /// Takes the members' addresses that the viewleaders have reported.
    pub(crate) fn learn(&mut self, told: &[String]) {
        if told.is_empty() {
            return;
        }
        let valid = told.iter().filter(|address| connection::check_address(address).is_ok());
        let members: Vec<String> = valid.take(LEARNED_MAX).cloned().collect();
        let added = members.iter().filter(|address| !self.given.contains(address));
        let known: Vec<String> = self.given.iter().chain(added).cloned().collect();
        self.members.send_replace(members);
        if known != *self.known.borrow() {
            tracing::info!(viewleaders = ?known, "the viewleaders have changed");
            self.known.send_replace(known);
        }
    }

    pub(super) fn set_leader(&mut self, address: &str) {
        if connection::check_address(address).is_ok() {
            self.leader_hint = Some(address.to_owned());
        }
    }

    pub(super) fn has_hint(&self) -> bool {
        self.leader_hint.is_some()
    }

    /// A viewleader that was silent has answered after all.
    pub(super) fn note_heard(&mut self, address: &str) {
        self.silent.remove(address);
        self.slow.remove(address);
    }

    pub(super) fn note_silent(&mut self, address: &str) {
        self.silent.insert(address.to_owned(), Instant::now());
        self.slow.insert(address.to_owned());
    }

    /// Whether more patience may help at this address. Not just because all addresses have failed: during an election they do
    /// that at once, and the old leader's port may be open again long before it answers.
    pub(super) fn needs_patience(&self, address: &str, failed_attempts: usize) -> bool {
        failed_attempts > self.count() && self.slow.contains(address)
    }

    pub(super) fn note_accepted(&mut self) {
        self.slow.clear();
    }

    /// Stops skipping the silent viewleaders that the node can now reach through a relay.
    pub(super) fn forget_silence(&mut self, has_detour: impl Fn(&str) -> bool) {
        self.silent.retain(|address, _| !has_detour(address));
    }

    /// The address to try: the reported leader's, or else the next in the list. Silent viewleaders come last.
    pub(super) fn next(&mut self) -> String {
        self.silent.retain(|_, since| since.elapsed() < SKIP_SILENT);
        let hint = self.leader_hint.take();
        let is_plausible =
            |hint: &String| self.silent.get(hint).is_none_or(|since| since.elapsed() >= TRUST_HINT_AFTER);
        if let Some(hint) = hint.filter(is_plausible) {
            return hint;
        }
        let known = self.known.borrow();
        let at = |index: usize| &known[index % known.len()];
        let skipped = (0..known.len()).find(|skip| !self.silent.contains_key(at(self.next + skip))).unwrap_or(0);
        let chosen = self.next + skipped;
        self.next = chosen + 1;
        at(chosen).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against waiting again for a leader that has just vanished, and against avoiding a healthy one after a short cut.
    #[test]
    fn a_silent_leader_is_tried_again_if_others_keep_naming_it() {
        let mut addresses = ViewleaderAddresses::new(vec!["a:1".to_owned(), "b:1".to_owned()]);
        for (ago, next) in [(Duration::ZERO, "b:1"), (TRUST_HINT_AFTER, "a:1")] {
            addresses.silent.insert("a:1".to_owned(), Instant::now() - ago);
            addresses.set_leader("a:1");
            assert_eq!(addresses.next(), next);
        }
    }

    /// Guards against nodes that wait for seconds at a viewleader that is starting, while another one has been elected.
    #[test]
    fn only_an_address_that_was_silent_gets_more_patience() {
        let mut addresses = ViewleaderAddresses::new(vec!["a:1".to_owned(), "b:1".to_owned()]);
        addresses.note_silent("a:1");
        assert_eq!(["a:1", "b:1"].map(|address| addresses.needs_patience(address, 10)), [true, false]);
        assert!(!addresses.needs_patience("a:1", 2), "the other address has not been tried");
        addresses.note_accepted();
        assert!(!addresses.needs_patience("a:1", 10));
    }

    /// P62 (lasting knowledge). Guards against a node that ends because the addresses of replaced viewleaders were given away.
    #[test]
    fn foreign_servers_at_old_addresses_do_not_end_a_node_that_knows_newer_ones() {
        let mut addresses = ViewleaderAddresses::new(vec!["old:1".to_owned()]);
        assert!(addresses.note_foreign_server("old:1"));
        addresses.learn(&["new:1".to_owned()]);
        assert!(!addresses.note_foreign_server("old:1"));
        assert_eq!(addresses.next(), "new:1");
        assert!(addresses.note_foreign_server("new:1"));
    }
}
