//! P109 (refills): passes the turns of one stream to the shards.

use crate::messaging::outbox::peer::{PeerOutbox, StreamNumber};
use crate::messaging::shard_inbox::{ShardInput, Shards};
use std::convert::Infallible;
use std::sync::Arc;

/// Runs until it is dropped with the stream.
pub(super) async fn give_turns(outbox: &PeerOutbox, stream: StreamNumber, shards: &Shards) -> Infallible {
    loop {
        let turns: Arc<[_]> = outbox.next_round(stream).await.into();
        shards.ask_all(|sent| ShardInput::Turns { to: outbox.peer(), turns: turns.clone(), sent }).await;
        outbox.end_round(stream);
    }
}
