//! Removes the data that a node can't take at the moment from messages between replicas. To the replicas it looks as if the data
//! had been lost on the way, so the sender repeats it.

use replcore::{Body, Message};
use types::Batch;

/// Removes the entries of an `Append`, except empty ones at its start. An empty entry begins a term, and a new primary serves no
/// reads until that entry is committed. The commit index stays, because only committed changes can be given to the engine.
pub(super) fn without_entries(message: Message) -> Message {
    match message.body {
        Body::Append { prev, mut entries, committed, held_by_all } => {
            let empty = Batch::default().encode();
            entries.truncate(entries.iter().take_while(|entry| entry.payload == empty).count());
            Message { body: Body::Append { prev, entries, committed, held_by_all }, ..message }
        }
        _ => message,
    }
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

    /// Guards against a node that takes entries until its memory or its disk is full, and against one that never learns what
    /// is committed, so that its engine never gets anything again.
    #[test]
    fn a_replica_without_entries_still_gets_the_commit_index() {
        let entry = Entry { id: EntryId { term: Term(2), seq: Seq(4) }, payload: Bytes::from_static(b"x") };
        let (prev, committed) = (EntryId { term: Term(2), seq: Seq(3) }, Seq(3));
        let append =
            |entries| Message { term: Term(2), body: Body::Append { prev, entries, committed, held_by_all: Seq(1) } };
        assert_eq!(without_entries(append(vec![entry.clone()])), append(Vec::new()));
        let start = Entry { payload: Batch::default().encode(), ..entry };
        assert_eq!(without_entries(append(vec![start.clone(), entry, start.clone()])), append(vec![start]));
        let other = Message { term: Term(2), body: Body::Appended { seq: Seq(4) } };
        assert_eq!(without_entries(other.clone()), other);
        assert_eq!(without_chunk(other.clone()), Some(other));
    }
}
