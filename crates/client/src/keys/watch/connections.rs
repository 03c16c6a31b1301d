//! The connections of one watch: at each node, a place on the shared stream or a stream of its own.

use crate::keys::client::Client;
use crate::transport::watch_streams::{NodeEvent, Seat, SingleStream};
use std::collections::BTreeMap;
use tokio::sync::mpsc;
use types::{NodeId, View};
use wire::v1;

/// How many batches from streams of its own may wait.
const BATCHES_MAX: usize = 4;

/// With the number of its connection.
pub(super) type Arrival = (u64, NodeEvent);

#[derive(Debug)]
enum Connection {
    Shared(Seat),
    Single(SingleStream),
}

#[derive(Debug)]
pub(super) struct Connections {
    may_share: bool,
    /// With their numbers.
    by_node: BTreeMap<NodeId, (u64, Connection)>,
    last_number: u64,
    from_shared: (mpsc::UnboundedSender<Arrival>, mpsc::UnboundedReceiver<Arrival>),
    from_single: (mpsc::Sender<Arrival>, mpsc::Receiver<Arrival>),
}

impl Connections {
    pub(super) fn new(may_share: bool) -> Connections {
        let (from_shared, from_single) = (mpsc::unbounded_channel(), mpsc::channel(BATCHES_MAX));
        Connections { may_share, by_node: BTreeMap::new(), last_number: 0, from_shared, from_single }
    }

    /// Returns the number of the connection that is used.
    pub(super) fn subscribe(&mut self, client: &Client, view: &View, node: NodeId, request: v1::WatchRequest) -> u64 {
        let (number, connection) = self.by_node.entry(node).or_insert_with(|| {
            self.last_number += 1;
            let address = view.nodes.get(&node).map(|info| info.address.clone()).unwrap_or_default();
            let (ways, sender, number) = (client.leaders().ways(), client.leaders().sender(), self.last_number);
            let join = || client.watch_streams().join((&ways, &address), sender, number, self.from_shared.0.clone());
            let connection = self.may_share.then(join).flatten().map(Connection::Shared).unwrap_or_else(|| {
                Connection::Single(SingleStream::open(
                    (ways, address),
                    sender.clone(),
                    number,
                    self.from_single.0.clone(),
                ))
            });
            (number, connection)
        });
        match connection {
            Connection::Shared(seat) => seat.subscribe(request),
            Connection::Single(stream) => stream.subscribe(request),
        }
        *number
    }

    /// Safe to cancel.
    pub(super) async fn next(&mut self) -> Option<Arrival> {
        tokio::select! {
            arrival = self.from_shared.1.recv() => arrival,
            arrival = self.from_single.1.recv() => arrival,
        }
    }

    /// Whether nothing waits.
    pub(super) fn is_idle(&self) -> bool {
        self.from_shared.1.is_empty() && self.from_single.1.is_empty()
    }

    /// All that the shared streams know now, including their newest positions.
    pub(super) fn take_all_shared(&mut self) -> Vec<Arrival> {
        for (_, connection) in self.by_node.values() {
            if let Connection::Shared(seat) = connection {
                seat.request_progress();
            }
        }
        (0..self.from_shared.1.len()).filter_map(|_| self.from_shared.1.try_recv().ok()).collect()
    }

    /// The connection with this number, if it is shared and open.
    pub(super) fn seat(&mut self, number: u64) -> Option<&mut Seat> {
        self.by_node.values_mut().find_map(|(its_number, connection)| match connection {
            Connection::Shared(seat) if *its_number == number => Some(seat),
            _ => None,
        })
    }

    pub(super) fn close(&mut self, number: u64) {
        self.by_node.retain(|_, (its_number, _)| *its_number != number);
    }

    pub(super) fn close_removed_nodes(&mut self, view: &View) {
        self.by_node.retain(|node, _| view.nodes.contains_key(node));
    }
}
