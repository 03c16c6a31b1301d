//! The connections of one watch. A connection is the watch's seat on the stream to one node.
//!
//! Each has a new number, so that the late events of a broken one are not taken for those of its successor.

use crate::keys::client::Client;
use crate::transport::watch_streams::{Arrival, Destination, Inbox, Rank, Seat};
use std::collections::BTreeMap;
use tokio::sync::mpsc;
use types::{NodeId, View};

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) number: u64,
    pub(super) seat: Seat,
}

#[derive(Debug)]
pub(super) struct Connections {
    rank: Rank,
    by_node: BTreeMap<NodeId, Connection>,
    last_number: u64,
    /// All connections send to `arrivals` through this.
    inbox: mpsc::UnboundedSender<Arrival>,
    arrivals: mpsc::UnboundedReceiver<Arrival>,
}

impl Connections {
    pub(super) fn new(rank: Rank) -> Connections {
        let (inbox, arrivals) = mpsc::unbounded_channel();
        Connections { rank, by_node: BTreeMap::new(), last_number: 0, inbox, arrivals }
    }

    /// The connection to a node, which is opened if there is none.
    pub(super) fn open(&mut self, client: &Client, view: &View, node: NodeId) -> &Connection {
        self.by_node.entry(node).or_insert_with(|| {
            self.last_number += 1;
            let destination = Destination {
                address: view.nodes.get(&node).map(|info| info.address.clone()).unwrap_or_default(),
                ways: client.leaders().ways(),
                sender: client.leaders().sender().clone(),
            };
            let inbox = Inbox { arrivals: self.inbox.clone(), connection: self.last_number };
            let seat = client.watch_streams().join(destination, view.level, inbox, self.rank);
            Connection { number: self.last_number, seat }
        })
    }

    /// Safe to cancel.
    pub(super) async fn next(&mut self) -> Option<Arrival> {
        self.arrivals.recv().await
    }

    /// Whether nothing waits.
    pub(super) fn is_idle(&self) -> bool {
        self.arrivals.is_empty()
    }

    /// All that the streams know now, including their newest positions.
    pub(super) fn take_all(&mut self) -> Vec<Arrival> {
        for connection in self.by_node.values() {
            connection.seat.request_progress();
        }
        let waiting = self.arrivals.len();
        (0..waiting).filter_map(|_| self.arrivals.try_recv().ok()).collect()
    }

    /// `None` if the connection with this number is closed.
    pub(super) fn seat(&mut self, number: u64) -> Option<&mut Seat> {
        let connection = self.by_node.values_mut().find(|connection| connection.number == number)?;
        Some(&mut connection.seat)
    }

    pub(super) fn close(&mut self, number: u64) {
        self.by_node.retain(|_, connection| connection.number != number);
    }

    pub(super) fn close_removed_nodes(&mut self, view: &View) {
        self.by_node.retain(|node, _| view.nodes.contains_key(node));
    }
}
