//! The messages that wait for one connection. A full mailbox closes, so a slow client never delays the others.

use super::topic::{Message, Topic};
use crate::reply::Reply;
use dispatcher::memory::{Held, STREAMS};
use parking_lot::Mutex;
use std::collections::VecDeque;
use tokio::sync::Notify;

/// Most bytes that wait. Less while the node is short of memory, but never less than [`BATCH_BYTES`].
const BYTES_MAX: usize = 8 << 20;
/// Messages leave in batches of about this size.
const BATCH_BYTES: usize = 32 << 10;

/// A message, and the subscription that it is for.
pub(super) type Letter = (Topic, Message);

#[derive(Default)]
pub(super) struct Mailbox {
    contents: Mutex<Contents>,
    changed: Notify,
}

#[derive(Default)]
struct Contents {
    letters: VecDeque<Letter>,
    bytes: usize,
    memory: Held,
    /// The error that explains why messages were lost.
    closed: Option<Reply>,
}

fn bytes((topic, message): &Letter) -> usize {
    size_of::<Letter>() + topic.name.len() + message.channel.len() + message.payload.len()
}

impl Mailbox {
    pub(super) fn put(&self, letter: Letter) {
        let mut contents = self.contents.lock();
        let total = contents.bytes + bytes(&letter);
        if total > STREAMS.share().clamp(BATCH_BYTES, BYTES_MAX) {
            drop(contents);
            self.close(Reply::error("ERR notifications were lost because this client reads them too slowly"));
        } else if contents.closed.is_none() {
            contents.letters.push_back(letter);
            contents.bytes = total;
            contents.memory.set(total);
            self.changed.notify_one();
        }
    }

    /// Drops all messages. The connection sends the error and ends.
    pub(super) fn close(&self, error: Reply) {
        *self.contents.lock() = Contents { closed: Some(error), ..Contents::default() };
        self.changed.notify_one();
    }

    /// The next batch, which may be empty.
    ///
    /// # Errors
    /// If the mailbox is closed.
    pub(super) fn take(&self) -> Result<Vec<Letter>, Reply> {
        let mut contents = self.contents.lock();
        if let Some(error) = &contents.closed {
            return Err(error.clone());
        }
        let (mut letters, mut taken) = (Vec::new(), 0);
        while taken < BATCH_BYTES
            && let Some(letter) = contents.letters.pop_front()
        {
            taken += bytes(&letter);
            letters.push(letter);
        }
        let left = contents.bytes - taken;
        contents.bytes = left;
        contents.memory.set(left);
        if left == 0 {
            contents.letters.shrink_to_fit();
        } else {
            self.changed.notify_one();
        }
        Ok(letters)
    }

    /// Resolves when there may be something to take. Safe to cancel.
    pub(super) async fn ready(&self) {
        self.changed.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::notifications::topic::INVALIDATIONS;
    use futures::FutureExt;

    fn filled(kibibytes: usize) -> Mailbox {
        let mailbox = Mailbox::default();
        let message = Message { channel: "".into(), payload: vec![0; 1024].into() };
        (0..kibibytes).for_each(|_| mailbox.put((INVALIDATIONS, message.clone())));
        mailbox
    }

    /// Guards against a subscriber that takes the node's memory, or misses messages without learning of it.
    #[test]
    fn a_full_mailbox_closes() {
        let mailbox = filled(BYTES_MAX >> 10);
        assert!(mailbox.take().is_err() && mailbox.contents.lock().letters.is_empty());
    }

    /// Guards against messages that wait until the next change.
    #[test]
    fn a_mailbox_is_ready_until_it_is_empty() {
        let (mailbox, mut taken) = (filled(100), 0);
        while mailbox.ready().now_or_never().is_some() {
            taken += mailbox.take().unwrap().len();
        }
        assert_eq!(taken, 100);
    }
}
