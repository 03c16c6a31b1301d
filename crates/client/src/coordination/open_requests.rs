//! The requests for leases and locks that have not ended: which to send next, and who gets their answers.
//!
//! Any number may be open, but only a window of them is on its way at a time. The others wait here. So load makes calls
//! slower, and neither breaks the stream nor holds up the renewals beside it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use types::ErrorCode;
use wire::v1;
use wire::v1::coordination_reply::Reply;
use wire::v1::coordination_request::Request;

/// The window: requests without a first answer, and about their size.
const UNANSWERED_MAX: usize = 1024;
const UNANSWERED_BYTES_MAX: usize = 64 << 10;
/// What a request takes beside its names and its value.
const OVERHEAD_BYTES: usize = 32;
/// When a repeated request is sent once more, if the leader had no room for it.
const NO_ROOM_PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) enum Answer {
    /// Boxed, because each call has a queue of these.
    Reply(Box<Reply>),
    /// The request had been answered in part, and is now sent again on another stream.
    Repeated,
}

/// Whether a request has left. The caller and the connection race to set it, so "not sent" is final.
pub(super) type WasSent = Arc<OnceLock<bool>>;

#[derive(Debug)]
pub(super) enum Caller {
    Waits {
        answers: mpsc::Sender<Answer>,
        was_sent: WasSent,
    },
    /// Nobody wants the answer. The request is repeated until this time.
    HasLeft(Instant),
}

struct OpenRequest {
    request: Request,
    caller: Caller,
    /// It was sent on an earlier stream, so it may have taken effect.
    is_repeated: bool,
    is_sent: bool,
    has_answers: bool,
}

#[derive(Default)]
pub(super) struct OpenRequests {
    /// By number, which is the order of the calls.
    requests: BTreeMap<u64, OpenRequest>,
    /// Renewals first, with `false`.
    unsent: BTreeSet<(bool, u64)>,
    /// When each was sent.
    unanswered: BTreeMap<u64, Instant>,
    unanswered_bytes: usize,
    /// The leader has had no room for these: when to send them again.
    postponed: BTreeSet<(Instant, u64)>,
    /// The leader still works on these for callers that have left.
    to_forget: Vec<u64>,
}

fn bytes_of(request: &Request) -> usize {
    OVERHEAD_BYTES + request.encoded_len()
}

fn place_in_line(number: u64, request: &Request) -> (bool, u64) {
    (!matches!(request, Request::Keep(_)), number)
}

fn may_have_several_answers(request: &Request) -> bool {
    use Request::{Acquire, ListLeases, ListLocks, Observe, Revoke};
    matches!(request, Acquire(_) | Observe(_) | Revoke(_) | ListLeases(_) | ListLocks(_))
}

/// P111 (a lease with its lock): changes a grant that may have arrived before. It gets the same lease, and keeps a delayed copy from taking the lock.
pub(super) fn mark_repeated(request: &mut v1::GrantLease) {
    request.repeated |= request.lock.take().is_some();
}

impl OpenRequests {
    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub(super) fn add(&mut self, number: u64, request: Request, caller: Caller) {
        self.unsent.insert(place_in_line(number, &request));
        self.requests
            .insert(number, OpenRequest { request, caller, is_repeated: false, is_sent: false, has_answers: false });
    }

    /// The caller has left. What has been sent takes effect all the same, but the leader keeps no waiter for it.
    pub(super) fn forget(&mut self, number: u64) {
        if self.remove(number).is_some_and(|open| open.is_sent && may_have_several_answers(&open.request)) {
            self.to_forget.push(number);
        }
    }

    fn remove(&mut self, number: u64) -> Option<OpenRequest> {
        self.leave_window(number);
        let open = self.requests.remove(&number)?;
        self.unsent.remove(&place_in_line(number, &open.request));
        Some(open)
    }

    fn leave_window(&mut self, number: u64) {
        if self.unanswered.remove(&number).is_some() {
            self.unanswered_bytes -= self.requests.get(&number).map_or(0, |open| bytes_of(&open.request));
        }
    }

    /// The stream has ended, so all requests are sent again on the next one.
    pub(super) fn start_over(&mut self, now: Instant) {
        let mut requests = std::mem::take(self).requests;
        requests.retain(|_, open| !matches!(open.caller, Caller::HasLeft(until) if until <= now));
        for (number, open) in &mut requests {
            open.is_repeated |= std::mem::take(&mut open.is_sent);
            if let (Request::Grant(grant), true) = (&mut open.request, open.is_repeated) {
                mark_repeated(grant);
            }
            self.unsent.insert(place_in_line(*number, &open.request));
        }
        self.requests = requests;
    }

    /// The next message, if the window has room.
    pub(super) fn next_message(&mut self, now: Instant) -> Option<v1::CoordinationRequest> {
        if let Some(number) = self.to_forget.pop() {
            return Some(v1::CoordinationRequest { number: 0, request: Some(Request::Forget(number)) });
        }
        while self.postponed.first().is_some_and(|(at, _)| *at <= now) {
            self.unsent.extend(self.postponed.pop_first().map(|(_, number)| (true, number)));
        }
        while self.unanswered.len() < UNANSWERED_MAX && self.unanswered_bytes < UNANSWERED_BYTES_MAX {
            let (_, number) = self.unsent.pop_first()?;
            let Some(open) = self.requests.get_mut(&number) else { continue };
            if let Caller::Waits { answers, was_sent } = &open.caller
                && (!was_sent.get_or_init(|| true)
                    || (std::mem::take(&mut open.has_answers) && answers.try_send(Answer::Repeated).is_err()))
            {
                self.requests.remove(&number);
                continue;
            }
            open.is_sent = true;
            self.unanswered.insert(number, now);
            self.unanswered_bytes += bytes_of(&open.request);
            return Some(v1::CoordinationRequest { number, request: Some(open.request.clone()) });
        }
        None
    }

    /// When [`OpenRequests::next_message`] may have more without anything else happening.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.postponed.first().map(|(at, _)| *at)
    }

    /// Since when the first call that has no answer waits for it.
    pub(super) fn unanswered_since(&self) -> Option<Instant> {
        self.unanswered.values().next().copied()
    }

    /// Passes a reply to its caller.
    ///
    /// # Errors
    /// Why the request has to be repeated at another viewleader.
    pub(super) fn deliver(&mut self, number: u64, reply: Reply, now: Instant) -> Result<(), String> {
        self.leave_window(number);
        let Some(open) = self.requests.get_mut(&number) else { return Ok(()) };
        if let Reply::Error(error) = &reply {
            match ErrorCode::from_number(error.code) {
                // Only a new call is refused for lack of room.
                ErrorCode::Overloaded if open.is_repeated => {
                    open.is_sent = false;
                    self.postponed.insert((now + NO_ROOM_PAUSE, number));
                    return Ok(());
                }
                ErrorCode::Overloaded => {}
                code if code.is_retryable() => return Err(error.message.clone()),
                _ => {}
            }
        }
        let more_will_follow = match &reply {
            Reply::Queued(_) | Reply::Observed(_) => true,
            Reply::Revoked(revoked) => revoked.keys_remain,
            Reply::Leases(page) => !page.last,
            Reply::Locks(page) => !page.last,
            _ => false,
        };
        open.has_answers = true;
        // If the caller's queue is full, the request ends, and the caller notices that its queue was closed.
        let is_taken = matches!(&open.caller, Caller::Waits { answers, .. } if answers.try_send(Answer::Reply(reply.into())).is_ok());
        if !more_will_follow {
            self.remove(number);
        } else if !is_taken {
            self.forget(number);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observe(open: &mut OpenRequests, number: u64) -> (mpsc::Receiver<Answer>, WasSent) {
        let ((answers, taken), was_sent) = (mpsc::channel(8), WasSent::default());
        open.add(
            number,
            Request::Observe(v1::ObserveLock::default()),
            Caller::Waits { answers, was_sent: was_sent.clone() },
        );
        (taken, was_sent)
    }

    fn sent(open: &mut OpenRequests, now: Instant) -> Vec<u64> {
        std::iter::from_fn(|| open.next_message(now)).map(|message| message.number).collect()
    }

    /// Guards against a waiting program that is thrown out because its leader has changed.
    #[test]
    fn only_a_new_call_is_refused_for_lack_of_room() {
        let (mut open, now) = (OpenRequests::default(), Instant::now());
        let (mut old, _) = observe(&mut open, 1);
        sent(&mut open, now);
        open.start_over(now);
        let (mut new, _) = observe(&mut open, 2);
        for number in sent(&mut open, now) {
            open.deliver(number, Reply::Error(wire::convert::error(ErrorCode::Overloaded, "full")), now).unwrap();
        }
        assert!(old.try_recv().is_err() && new.try_recv().is_ok());
        assert_eq!([now, now + NO_ROOM_PAUSE].map(|now| sent(&mut open, now)), [vec![], vec![1]]);
    }

    /// P29 (honest outcomes). Guards against a request that leaves after its caller was told "not done".
    #[test]
    fn a_request_that_was_withdrawn_is_never_sent() {
        let mut open = OpenRequests::default();
        let (_answers, was_sent) = observe(&mut open, 1);
        was_sent.get_or_init(|| false);
        assert!(sent(&mut open, Instant::now()).is_empty() && open.is_empty());
    }
}
