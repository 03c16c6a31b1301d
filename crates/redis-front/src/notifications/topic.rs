//! What clients subscribe to, which keys that concerns, and the messages that a change causes.

use crate::arguments::Refusal;
use crate::glob;
use bytes::Bytes;
use client::WatchTarget;
use daemon::gate::Principal;
use dispatcher::Database;
use dispatcher::feeds::covers;
use types::access::Action;

/// How patterns for the keys of all databases begin.
const ANY_KEYSPACE: &[u8] = b"__keyspace@*__:";
/// Where RESP2 clients receive invalidations.
pub(super) const INVALIDATIONS: Topic =
    Topic { kind: Kind::Channel, name: Bytes::from_static(b"__redis__:invalidate") };

const NO_SUCH_CHANNEL: &str =
    "ERR the only channels are __keyspace@DB__:KEY, __keyevent@DB__:set, :del and :expired, and __redis__:invalidate";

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

/// A key's channel. Its messages are events.
fn keyspace(database: Database, name: &[u8]) -> Bytes {
    [format!("__keyspace@{}__:", database.number()).as_bytes(), name].concat().into()
}

/// An event's channel. Its messages are keys.
fn keyevent(database: Database, event: Event) -> Bytes {
    [format!("__keyevent@{}__:", database.number()).as_bytes(), event.name()].concat().into()
}

/// The message on the key's channel, and the one on the event's.
pub(super) fn messages(key: &[u8], event: Event) -> [Message; 2] {
    let (database, name) = Database::split(key);
    [
        Message { channel: keyspace(database, name), payload: event.name().into() },
        // A copy, because the key shares its memory with the values that arrived with it.
        Message { channel: keyevent(database, event), payload: Bytes::copy_from_slice(name) },
    ]
}

impl Topic {
    /// The keys to watch. None for [`INVALIDATIONS`], which carries what other connections track. A topic of several databases
    /// leaves out those that the principal may not watch.
    ///
    /// # Errors
    /// If no message could ever come. The client would wait in vain.
    pub(super) fn targets(&self, principal: &mut Principal) -> Result<Vec<WatchTarget>, Refusal> {
        let mut may_watch = |(WatchTarget::Key(names) | WatchTarget::Prefix(names)): &WatchTarget| {
            principal.may_see(&Action::Watch(names))
        };
        let mut targets: Vec<_> = Database::all().filter_map(|database| self.target_in(database)).collect();
        if targets.is_empty() && *self != INVALIDATIONS {
            return Err(NO_SUCH_CHANNEL.into());
        }
        // One watch for all other databases instead of fifteen.
        let others = WatchTarget::Prefix(Database::RESERVED_PREFIX.into());
        if targets.len() > 1 && may_watch(&others) {
            targets.retain(|target| !covers(&others, target));
            targets.push(others);
        }
        if targets.iter().any(&mut may_watch) {
            targets.retain(may_watch);
        }
        targets.dedup_by(|later, earlier| covers(earlier, later));
        Ok(targets)
    }

    fn target_in(&self, database: Database) -> Option<WatchTarget> {
        let key = |name: &[u8]| database.key(Bytes::copy_from_slice(name));
        let prefix = |prefix: &[u8]| WatchTarget::Prefix(key(prefix));
        let has_event =
            |event: Event| self.includes(&Message { channel: keyevent(database, event), payload: "".into() });
        let keyspace = keyspace(database, b"");
        Some(match (self.kind, self.name.strip_prefix(&keyspace[..]), self.name.strip_prefix(ANY_KEYSPACE)) {
            (Kind::Prefix, ..) => prefix(&self.name),
            (Kind::Channel, Some(name), _) => WatchTarget::Key(key(name)),
            (Kind::Pattern, Some(keys), _) | (Kind::Pattern, _, Some(keys)) => prefix(glob::prefix(keys)),
            (Kind::Pattern, ..) if keyspace.starts_with(glob::prefix(&self.name)) => prefix(b""),
            _ if [Event::Set, Event::Deleted, Event::Expired].into_iter().any(has_event) => prefix(b""),
            _ => return None,
        })
    }

    /// Whether a subscriber gets this message.
    pub(super) fn includes(&self, Message { channel, payload }: &Message) -> bool {
        match self.kind {
            Kind::Channel => self.name == channel,
            Kind::Pattern => glob::fits(&self.name, channel),
            Kind::Prefix => channel.starts_with(b"__keyevent@") && payload.starts_with(&self.name),
        }
    }
}
