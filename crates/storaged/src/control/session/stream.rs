//! The gRPC stream of a session, and how it ends.

use std::time::Duration;
use tokio::sync::mpsc;
use tonic::Streaming;
use wire::v1::leader_message::Message as Down;
use wire::v1::node_message::Message as Up;
use wire::{connection, v1};

/// How many messages to the viewleader may be queued.
pub(super) const QUEUE_LENGTH: usize = 256 + RESERVED;
/// The places in the queue that are left to the regular heartbeats. A viewleader counts as silent before they are all taken.
const RESERVED: usize = 32;

/// Both directions of a session.
pub(super) struct Open {
    pub(super) address: String,
    /// The server that it leads through.
    pub(super) relay: Option<String>,
    pub(super) up: mpsc::Sender<v1::NodeMessage>,
    pub(super) down: Streaming<v1::LeaderMessage>,
}

/// How long the steps of opening a session may take before the next address is tried.
#[derive(Clone, Copy)]
pub(super) struct Patience {
    pub(super) connect: Duration,
    /// Includes the time that the viewleaders need to commit the registration.
    pub(super) register: Duration,
}

impl Patience {
    pub(super) const SHORT: Patience =
        Patience { connect: Duration::from_millis(500), register: Duration::from_millis(700) };
    /// For an address that was silent, once every address has failed.
    pub(super) const LONG: Patience = Patience { connect: Duration::MAX, register: Duration::from_secs(3) };
}

/// Why a session ended.
pub(super) enum SessionEnd {
    /// Try another viewleader.
    Broken(String),
    /// The cluster refuses this node, or the node is ending.
    ForGood,
}

impl From<String> for SessionEnd {
    fn from(why: String) -> SessionEnd {
        SessionEnd::Broken(why)
    }
}

/// How many reports and early heartbeats fit into the queue now. A burst of them must not end the session, because the answers would
/// be lost, and the same burst would follow.
pub(super) fn spare_room(up: &mpsc::Sender<v1::NodeMessage>) -> usize {
    up.capacity().saturating_sub(RESERVED)
}

/// Queues a message without waiting. A full queue ends the session.
pub(super) fn send(up: &mpsc::Sender<v1::NodeMessage>, message: Up) -> Result<(), SessionEnd> {
    let message = v1::NodeMessage { message: Some(message) };
    up.try_send(message).map_err(|_| SessionEnd::Broken("the stream takes no more messages".to_owned()))
}

/// The next message. Unknown ones, from a later version, are skipped.
pub(super) async fn next_message(down: &mut Streaming<v1::LeaderMessage>) -> Result<Down, String> {
    loop {
        match down.message().await {
            Ok(Some(v1::LeaderMessage { message: Some(message) })) => return Ok(message),
            Ok(Some(_)) => {}
            Ok(None) => return Err("the viewleader ended the stream".to_owned()),
            Err(status) => return Err(connection::status_text(&status)),
        }
    }
}
