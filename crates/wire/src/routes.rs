//! Which servers a process reaches directly, and which through a relay.
//!
//! This is only the table. Connections report servers that don't answer, and the storage node's `detours` module decides
//! what to do about it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{Notify, oneshot};
use tonic::transport::Channel;
use types::ClusterId;

/// A server that passes connections on.
#[derive(Clone, Debug)]
pub struct Relay {
    pub address: String,
    pub channel: Channel,
    /// The channel reconnects, and a server of another cluster may have the address by then.
    pub cluster: ClusterId,
}

/// Clones share the table.
#[derive(Clone, Debug, Default)]
pub struct Routes(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    table: Mutex<Table>,
    has_suspects: Notify,
}

#[derive(Debug, Default)]
struct Table {
    /// By the address that they lead to.
    relays: BTreeMap<String, Relay>,
    /// A connection ends when its sender is dropped.
    connections: Vec<(String, oneshot::Sender<()>)>,
    suspects: BTreeSet<String>,
}

impl Routes {
    fn lock(&self) -> MutexGuard<'_, Table> {
        // Nothing that runs under the lock leaves the table half-changed.
        self.0.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The server at this address is late with an answer. Repeat this for as long as it is.
    pub fn suspect(&self, address: &str) {
        self.lock().suspects.insert(address.to_owned());
        self.0.has_suspects.notify_one();
    }

    /// Waits for the addresses that were suspected since the last call.
    pub async fn suspects(&self) -> BTreeSet<String> {
        self.0.has_suspects.notified().await;
        std::mem::take(&mut self.lock().suspects)
    }

    /// The address of the relay through which `target` is reached; `None` if it is reached directly.
    pub fn relay_to(&self, target: &str) -> Option<String> {
        self.lock().relays.get(target).map(|relay| relay.address.clone())
    }

    /// For each server that needs a relay: its address, and that of the relay.
    pub fn relays(&self) -> BTreeMap<String, String> {
        self.lock().relays.iter().map(|(target, relay)| (target.clone(), relay.address.clone())).collect()
    }

    /// Changes the way to `target`. All connections that took another way end, so that their owners connect again.
    /// Returns false if this was the way already.
    pub fn set(&self, target: &str, relay: Option<Relay>) -> bool {
        let mut table = self.lock();
        let new = relay.as_ref().map(|relay| relay.address.clone());
        let old = match relay {
            Some(relay) => table.relays.insert(target.to_owned(), relay),
            None => table.relays.remove(target),
        };
        let has_changed = old.map(|relay| relay.address) != new;
        if has_changed {
            table.connections.retain(|(address, _)| address != target);
        }
        has_changed
    }

    /// Resolves when the way to `target` is another than this one, which is a relay's address or `None`.
    pub async fn changed_from(&self, target: &str, way: Option<&str>) {
        loop {
            let (relay, rerouted) = self.begin(target);
            if relay.as_ref().map(|relay| relay.address.as_str()) != way {
                return;
            }
            let _always_fails = rerouted.await;
        }
    }

    /// The way for a new connection, and a receiver that fails when the way changes.
    pub(crate) fn begin(&self, target: &str) -> (Option<Relay>, oneshot::Receiver<()>) {
        let (sender, rerouted) = oneshot::channel();
        let mut table = self.lock();
        table.connections.retain(|(_, sender)| !sender.is_closed());
        table.connections.push((target.to_owned(), sender));
        (table.relays.get(target).cloned(), rerouted)
    }
}
