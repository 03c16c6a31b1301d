//! What clients subscribe to, which keys that concerns, and the messages that a change causes.

use crate::arguments::Refusal;
use crate::glob;
use bytes::Bytes;
use client::WatchTarget;

/// Followed by a key. Its messages are events.
const KEYSPACE: &[u8] = b"__keyspace@0__:";
/// How patterns often begin. There is only one database, so it means the same.
const ANY_KEYSPACE: &[u8] = b"__keyspace@*__:";
/// Followed by an event. Its messages are keys.
const KEYEVENT: &[u8] = b"__keyevent@0__:";
/// Where RESP2 clients receive invalidations.
pub(super) const INVALIDATIONS: Topic =
    Topic { kind: Kind::Channel, name: Bytes::from_static(b"__redis__:invalidate") };

const NO_SUCH_CHANNEL: &str =
    "ERR the only channels are __keyspace@0__:KEY, __keyevent@0__:set, :del and :expired, and __redis__:invalidate";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Kind {
    Channel,
    Pattern,
    /// Of the keys that `CLIENT TRACKING` follows.
    Prefix,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Topic {
    pub(super) kind: Kind,
    pub(super) name: Bytes,
}

/// The log contains results, not commands. So every write is a `Set`.
#[derive(Clone, Copy)]
pub(super) enum Event {
    Set,
    Deleted,
    Expired,
}

impl Event {
    fn name(self) -> &'static [u8] {
        match self {
            Event::Set => b"set",
            Event::Deleted => b"del",
            Event::Expired => b"expired",
        }
    }
}

#[derive(Clone)]
pub(super) struct Message {
    pub(super) channel: Bytes,
    pub(super) payload: Bytes,
}

/// The message on the key's channel, and the one on the event's.
pub(super) fn messages(key: &[u8], event: Event) -> [Message; 2] {
    [
        Message { channel: [KEYSPACE, key].concat().into(), payload: event.name().into() },
        // A copy, because the key shares its memory with the values that arrived with it.
        Message { channel: [KEYEVENT, event.name()].concat().into(), payload: Bytes::copy_from_slice(key) },
    ]
}

impl Topic {
    /// The keys to watch. `None` for [`INVALIDATIONS`], which carries what other connections track.
    ///
    /// # Errors
    /// If no message could ever come. The client would wait in vain.
    pub(super) fn target(&self) -> Result<Option<WatchTarget>, Refusal> {
        let prefix = |prefix: &[u8]| WatchTarget::Prefix(Bytes::copy_from_slice(prefix));
        let has_event = |event: Event| self.includes(&[KEYEVENT, event.name()].concat());
        Ok(Some(match (self.kind, self.name.strip_prefix(KEYSPACE), self.name.strip_prefix(ANY_KEYSPACE)) {
            (Kind::Prefix, ..) => prefix(&self.name),
            (Kind::Channel, Some(key), _) => WatchTarget::Key(Bytes::copy_from_slice(key)),
            (Kind::Pattern, Some(keys), _) | (Kind::Pattern, _, Some(keys)) => prefix(glob::prefix(keys)),
            (Kind::Pattern, ..) if KEYSPACE.starts_with(glob::prefix(&self.name)) => prefix(b""),
            _ if [Event::Set, Event::Deleted, Event::Expired].into_iter().any(has_event) => prefix(b""),
            _ if *self == INVALIDATIONS => return Ok(None),
            _ => return Err(NO_SUCH_CHANNEL.into()),
        }))
    }

    /// Whether a subscriber gets the messages of this channel, for the keys of its target.
    pub(super) fn includes(&self, channel: &[u8]) -> bool {
        match self.kind {
            Kind::Channel => self.name == channel,
            Kind::Pattern => glob::fits(&self.name, channel),
            Kind::Prefix => channel.starts_with(KEYEVENT),
        }
    }
}
