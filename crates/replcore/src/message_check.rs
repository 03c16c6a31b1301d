//! P6 (addressed messages): what a driver checks before it passes a message on to a replica.
//!
//! A promise is durable, and nothing can take it back. So a promise may only follow the viewleaders, who begin all terms.
//! A question counts only if it comes from the primary that the newest view names for its term. Without this check, one
//! message with a high term would shut out all later primaries.

use crate::message::{Body, Message};
use types::{Configuration, EntryId, Epoch, NodeId, Seq, Term};

/// What to do with a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Pass it on.
    Accept,
    /// Drop it, and ask for the view to which it belongs. Its sender repeats it, and a replica that gets a new view
    /// reports to the new primary without being asked.
    TooEarly,
    /// Drop it: no correct node sends it.
    Impossible,
}

/// Sequence numbers and terms stay far below this one, so that they can be increased without an overflow.
const NUMBER_MAX: u64 = 1 << 62;

/// Checks a message about a partition. `epoch` and `configuration` are those of the newest view.
pub fn check_message(from: NodeId, message: &Message, epoch: Epoch, configuration: Option<&Configuration>) -> Verdict {
    if !has_possible_numbers(message) {
        return Verdict::Impossible;
    }
    // Answers matter only to the node that has asked, in the term in which it has asked.
    if !message.body.is_question() {
        return Verdict::Accept;
    }
    let current = configuration.map_or(Term(0), |configuration| configuration.term);
    if message.term > Term::begun_at(epoch) {
        Verdict::TooEarly
    } else if message.term > current
        || message.term == current && configuration.and_then(Configuration::primary) != Some(from)
    {
        Verdict::Impossible
    } else {
        Verdict::Accept
    }
}

fn has_possible_numbers(Message { term, body }: &Message) -> bool {
    let seqs_fit = |seqs: &[Seq]| seqs.iter().all(|seq| seq.0 <= NUMBER_MAX);
    let entry_fits = |id: &EntryId| id.seq.0 <= NUMBER_MAX && id.term.0 <= NUMBER_MAX;
    term.0 <= NUMBER_MAX
        && match body {
            Body::Append { prev, entries, committed, held_by_all } => {
                entry_fits(prev) && entries.iter().all(|e| entry_fits(&e.id)) && seqs_fit(&[*committed, *held_by_all])
            }
            Body::Appended { seq } | Body::Early { seq, .. } => seqs_fit(&[*seq]),
            Body::Mismatch { last, committed } | Body::Sealed { last, committed } => {
                entry_fits(last) && seqs_fit(&[*committed])
            }
            Body::Fetch { after, last } => entry_fits(last) && seqs_fit(&[*after]),
            Body::Fetched { prev, entries, last } => {
                entry_fits(prev) && entry_fits(last) && entries.iter().all(|e| entry_fits(&e.id))
            }
            Body::Chunk(chunk) => {
                entry_fits(&chunk.start) && chunk.number <= NUMBER_MAX && seqs_fit(chunk.settled.as_slice())
            }
            Body::ChunkTaken { next, arrived, .. } => *next <= NUMBER_MAX && *arrived <= NUMBER_MAX,
            Body::StaleTerm { .. } | Body::NotMember | Body::Seal | Body::Confirm { .. } | Body::Confirmed { .. } => {
                true
            }
            // These are not for a replica.
            Body::CountPromises { .. } | Body::PromisesCounted { .. } => false,
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a promise that no viewleader has asked for, and against dropping what the primary sends.
    #[test]
    fn only_the_primary_of_the_newest_view_is_obeyed() {
        let configuration = Configuration { term: Term(7), replicas: vec![NodeId(1), NodeId(2)], ..Default::default() };
        let check = |from, term| {
            let message = Message { term: Term(term), body: Body::Seal };
            check_message(NodeId(from), &message, Epoch(9), Some(&configuration))
        };
        assert_eq!(check(1, 7), Verdict::Accept);
        assert_eq!(check(2, 7), Verdict::Impossible, "another node leads this term");
        assert_eq!(check(2, 6), Verdict::Accept, "a deposed primary must hear that it is deposed");
        assert_eq!(check(1, 8), Verdict::Impossible, "the partition has no such term");
        assert_eq!(check(2, 10), Verdict::TooEarly, "the view of this term may be on its way");
        assert_eq!(check(2, u64::MAX), Verdict::Impossible);
        let answer = Message { term: Term(7), body: Body::Appended { seq: Seq(u64::MAX) } };
        assert_eq!(check_message(NodeId(2), &answer, Epoch(9), Some(&configuration)), Verdict::Impossible);
    }
}
