//! Removes the data that a node can't take at the moment from messages between replicas. To the replicas it looks as if the data
//! had been lost on the way, so the sender repeats it.

use replcore::{Body, Message};

/// Removes the entries of an `Append`, except those at its start that a takeover needs. The commit index stays, because only
/// committed changes can be given to the engine.
///
/// A new primary serves no reads until the first entry of its term is committed. That entry follows the uncommitted ones that the
/// primary has inherited. There are few of those, because primaries limit what they have in flight.
pub(super) fn without_entries(message: Message) -> Message {
    let Body::Append { prev, mut entries, committed, held_by_all } = message.body else { return message };
    let mut term_before = prev.term;
    let needed = entries.iter().take_while(|entry| {
        let begins_term = std::mem::replace(&mut term_before, entry.id.term) < entry.id.term;
        let is_inherited = entry.id.term < message.term && entry.id.seq > committed;
        begins_term || is_inherited
    });
    entries.truncate(needed.count());
    Message { body: Body::Append { prev, entries, committed, held_by_all }, ..message }
}

/// Drops the message if it is a chunk of a snapshot.
pub(super) fn without_chunk(message: Message) -> Option<Message> {
    (!matches!(message.body, Body::Chunk(_))).then_some(message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use types::{Entry, EntryId, Seq, Term};

    fn id((term, seq): (u64, u64)) -> EntryId {
        EntryId { term: Term(term), seq: Seq(seq) }
    }

    /// From the primary of term 3, which has committed up to 5. Entries are given as term and position.
    fn append(prev: (u64, u64), entries: &[(u64, u64)]) -> Message {
        let entries = entries.iter().map(|it| Entry { id: id(*it), payload: Bytes::from_static(b"x") }).collect();
        Message {
            term: Term(3),
            body: Body::Append { prev: id(prev), entries, committed: Seq(5), held_by_all: Seq(1) },
        }
    }

    /// Guards against a node that takes entries until its memory or its disk is full, and against one that never learns what
    /// is committed, so that its engine never gets anything again.
    #[test]
    fn a_replica_without_entries_still_gets_the_commit_index() {
        assert_eq!(without_entries(append((3, 5), &[(3, 6)])), append((3, 5), &[]));
        assert_eq!(without_entries(append((2, 3), &[(2, 4), (2, 5), (3, 6)])), append((2, 3), &[]));
        let other = Message { term: Term(2), body: Body::Appended { seq: Seq(4) } };
        assert_eq!(without_entries(other.clone()), other);
        assert_eq!(without_chunk(other.clone()), Some(other));
    }

    /// Guards against a partition that can't be read after a failover, because its replicas' disks are full.
    #[test]
    fn a_replica_without_entries_lets_a_term_begin() {
        assert_eq!(without_entries(append((2, 5), &[(3, 6), (3, 7)])), append((2, 5), &[(3, 6)]));
        assert_eq!(without_entries(append((2, 5), &[(2, 6), (3, 7), (3, 8)])), append((2, 5), &[(2, 6), (3, 7)]));
        assert_eq!(without_entries(append((1, 4), &[(2, 5), (3, 6), (3, 7)])), append((1, 4), &[(2, 5), (3, 6)]));
    }
}
