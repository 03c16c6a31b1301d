//! Sends entries to one member, each message without waiting for the answer to the one before.
//!
//! Messages on one stream arrive in order. Separate calls could overtake each other, and the member would refuse the later one. Two
//! kinds of messages still get a call of their own, one at a time:
//!
//! - The first one, because heartbeats and probes of a member's log have no second.
//! - P83 (protocol level): all of them, unless the member announces level 0.8.

use super::group_types::{GroupTypes, LogId};
use super::peer_client::{Appended, NoAnswer, PeerClient};
use super::timing::ENTRIES_TIMEOUT;
use futures::stream::{self, BoxStream, Fuse};
use futures::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use std::collections::VecDeque;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tonic::Status;
use wire::v1::RaftBody;

/// With this much on its way, the next message waits, and gathers more entries. Heartbeats share the connection, so they would be late
/// behind a long queue.
const UNANSWERED_BYTES_MAX: usize = 64 << 10;

type Request = AppendEntriesRequest<GroupTypes>;

/// The answers to `requests`, in order. They end after the first one that is no success.
pub(super) fn append_all<'a>(
    client: &'a mut PeerClient,
    requests: impl Stream<Item = Request> + Send + Unpin + 'a,
) -> BoxStream<'a, Appended> {
    let appends = Appends { client, requests: requests.fuse(), is_first: true, open: None };
    let answers = stream::unfold(Some(appends), |appends| async {
        let mut appends = appends?;
        let answer = appends.next().await?;
        let goes_on = matches!(answer, Ok(Ok(_)));
        Some((answer, goes_on.then_some(appends)))
    });
    answers.boxed()
}

struct Appends<'a, S> {
    client: &'a mut PeerClient,
    requests: Fuse<S>,
    is_first: bool,
    open: Option<OpenStream>,
}

struct OpenStream {
    /// Unbounded, but [`UNANSWERED_BYTES_MAX`] limits what waits here.
    messages: mpsc::UnboundedSender<RaftBody>,
    replies: BoxStream<'static, Result<RaftBody, Status>>,
    unanswered: VecDeque<Sent>,
    /// Since when the oldest unanswered message is the oldest.
    waits_since: Instant,
}

struct Sent {
    previous: Option<LogId>,
    last: Option<LogId>,
    bytes: usize,
}

impl<S: Stream<Item = Request> + Unpin> Appends<'_, S> {
    async fn next(&mut self) -> Option<Appended> {
        loop {
            let request = match &mut self.open {
                None => self.requests.next().await?,
                Some(open) if open.unanswered.is_empty() && self.requests.is_done() => return None,
                Some(open) => {
                    let has_room = open.unanswered.iter().map(|sent| sent.bytes).sum::<usize>() < UNANSWERED_BYTES_MAX;
                    tokio::select! {
                        biased;
                        reply = open.replies.next() => {
                            let Some(Sent { previous, last, .. }) = open.unanswered.pop_front() else {
                                // Nothing is lost with a stream that ends while it is idle.
                                self.open = None;
                                continue;
                            };
                            open.waits_since = Instant::now();
                            let reply = reply.unwrap_or_else(|| Err(Status::unavailable("it has closed the stream")));
                            return Some(self.client.streamed(Ok(reply), previous, last));
                        }
                        () = sleep_until(open.waits_since + ENTRIES_TIMEOUT), if !open.unanswered.is_empty() => {
                            return Some(self.client.streamed(Err(NoAnswer::Timeout), None, None));
                        }
                        request = self.requests.next(), if has_room && !self.requests.is_done() => match request {
                            Some(request) => request,
                            None => continue,
                        },
                    }
                }
            };
            if self.open.is_none() && (std::mem::take(&mut self.is_first) || !self.client.may_stream()) {
                return Some(self.client.append(request).await);
            }
            if let Err(error) = self.send(request) {
                return Some(self.client.streamed(Err(error), None, None));
            }
        }
    }

    fn send(&mut self, request: Request) -> Result<(), NoAnswer> {
        let (previous, last) = (request.prev_log_id, request.last_log_id());
        let message = self.client.seal(request)?;
        let open = match &mut self.open {
            Some(open) => open,
            None => {
                let (messages, outgoing) = mpsc::unbounded_channel();
                let replies = self.client.open_stream(outgoing)?;
                self.open.insert(OpenStream {
                    messages,
                    replies,
                    unanswered: VecDeque::new(),
                    waits_since: Instant::now(),
                })
            }
        };
        if open.unanswered.is_empty() {
            open.waits_since = Instant::now();
        }
        open.unanswered.push_back(Sent { previous, last, bytes: message.body.len() });
        // If the stream has ended, its replies say why.
        let _ended = open.messages.send(message);
        Ok(())
    }
}
