//! `Kv/Watch`, as an adapter in front of a [stream](super::streams) with one watch.
//!
//! The call is simpler for clients than `Kv/WatchMany`: it has no numbers of watches, no acknowledgements and no live
//! subscriptions. Each part names its subscription, and begins where the one before it ended. So the adapter turns the stream's
//! positions into parts of the subscriptions for which they count.

use super::streams::{Refused, Session, WatchHost, WatchStream};
use daemon::gate::Principal;
use futures::{Stream, StreamExt, stream};
use rustc_hash::FxHashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tonic::Status;
use types::ErrorCode;
use wire::v1;
use wire::v1::watch_order::Order;

/// The number of the only watch.
const WATCH: u64 = 1;
/// The client acknowledges nothing. Its watch holds up no other, so it may fill the stream's queue.
const IN_FLIGHT_MAX: usize = usize::MAX;

/// The changes of one watch, as batches.
pub struct SingleWatchStream<Host> {
    /// `None` once the watch has ended.
    stream: Option<WatchStream<Host>>,
    translator: Translator,
}

impl<Host: WatchHost> SingleWatchStream<Host> {
    /// Begins the watch that the first message asks for.
    ///
    /// # Errors
    /// If that message is missing or wrong, or the watch is refused.
    pub async fn start(
        host: Arc<Host>,
        principal: Principal,
        mut requests: impl Stream<Item = Result<v1::WatchRequest, Status>> + Send + Unpin + 'static,
    ) -> Result<SingleWatchStream<Host>, Status> {
        let first = requests.next().await.ok_or_else(|| Status::invalid_argument("the first message is missing"))??;
        // Below protocol level 0.8, this call is how an archiver claims the reserve of memory.
        let first = v1::WatchRequest { essential: true, ..first };
        let mut session = Session::new(host, principal);
        session.open(WATCH, &first, IN_FLIGHT_MAX).map_err(to_status)?;
        let orders = stream::iter([Ok(first)]).chain(requests).map(|request| request.map(to_order));
        Ok(SingleWatchStream { stream: Some(session.start(orders)), translator: Translator::default() })
    }
}

fn to_order(request: v1::WatchRequest) -> v1::WatchOrder {
    v1::WatchOrder { watch: WATCH, order: Some(Order::Subscribe(request)) }
}

fn to_status(Refused { code, why }: Refused) -> Status {
    match code {
        ErrorCode::Refused => Status::permission_denied(why),
        ErrorCode::Overloaded => Status::resource_exhausted(why),
        ErrorCode::WrongCluster => Status::failed_precondition(why),
        _ => Status::invalid_argument(why),
    }
}

impl<Host: WatchHost> Stream for SingleWatchStream<Host> {
    type Item = Result<v1::WatchBatch, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(stream) = &mut self.stream else { return Poll::Ready(None) };
        let Some(batch) = ready!(stream.poll_next_unpin(context)?) else { return Poll::Ready(None) };
        let mut parts = Vec::with_capacity(batch.parts.len());
        for part in batch.parts {
            if part.ends_watch {
                self.stream = None;
                break;
            }
            self.translator.translate(part, &mut parts);
        }
        Poll::Ready(Some(Ok(v1::WatchBatch { epoch: batch.epoch, parts })))
    }
}

#[derive(Default)]
struct Translator {
    /// By partition.
    live: FxHashMap<u32, LiveSubscription>,
}

struct LiveSubscription {
    number: u64,
    /// Where the last part for the client has ended.
    sent: u64,
}

impl Translator {
    fn translate(&mut self, part: v1::WatchPart, parts: &mut Vec<v1::WatchPart>) {
        if part.watch == WATCH {
            parts.push(self.translate_own(part));
        } else {
            self.translate_position(part, parts);
        }
    }

    /// A part of one subscription. The stream's positions may have covered its beginning.
    fn translate_own(&mut self, part: v1::WatchPart) -> v1::WatchPart {
        let after = match self.live.remove(&part.partition) {
            Some(live) if live.number == part.subscription => live.sent,
            _ => part.after,
        };
        if part.live {
            self.live.insert(part.partition, LiveSubscription { number: part.subscription, sent: part.through });
        }
        v1::WatchPart { watch: 0, live: false, after, ..part }
    }

    /// P77 (shared watch streams): a position of the stream counts only for a live subscription. It may also end it.
    fn translate_position(&mut self, position: v1::WatchPart, parts: &mut Vec<v1::WatchPart>) {
        let v1::WatchPart { partition, through, end, .. } = position;
        let Some(live) = self.live.get_mut(&partition) else { return };
        let part = v1::WatchPart { subscription: live.number, partition, through, ..Default::default() };
        if live.sent < through {
            parts.push(v1::WatchPart { after: live.sent, ..part.clone() });
            live.sent = through;
        }
        if end.is_some() {
            parts.push(v1::WatchPart { after: through, end, ..part });
            self.live.remove(&partition);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::v1::watch_part::End;

    fn own(subscription: u64, after: u64, through: u64) -> v1::WatchPart {
        v1::WatchPart { watch: WATCH, subscription, after, through, ..Default::default() }
    }

    fn live(subscription: u64, after: u64, through: u64) -> v1::WatchPart {
        v1::WatchPart { live: true, ..own(subscription, after, through) }
    }

    fn position(through: u64) -> v1::WatchPart {
        v1::WatchPart { through, ..Default::default() }
    }

    /// What the client gets: the subscription, `after`, `through`, and whether the subscription ends.
    fn translated(from_stream: impl IntoIterator<Item = v1::WatchPart>) -> Vec<(u64, u64, u64, bool)> {
        let (mut translator, mut parts) = (Translator::default(), Vec::new());
        for part in from_stream {
            translator.translate(part, &mut parts);
        }
        assert!(parts.iter().all(|part| part.watch == 0 && !part.live), "{parts:?}");
        parts.iter().map(|part| (part.subscription, part.after, part.through, part.end.is_some())).collect()
    }

    /// Guards against parts that overlap, which a client takes for repeated changes.
    #[test]
    fn each_part_begins_where_the_last_one_ended() {
        let end = v1::WatchPart { end: Some(End::Error(v1::Error::default())), ..position(12) };
        let parts = translated([live(7, 0, 3), position(3), position(5), live(7, 3, 9), end, position(20)]);
        assert_eq!(parts, [(7, 0, 3, false), (7, 3, 5, false), (7, 5, 9, false), (7, 9, 12, false), (7, 12, 12, true)]);
    }

    /// Guards against a client that skips changes, because it gets a position while its subscription is paused or new.
    #[test]
    fn positions_count_only_for_the_live_subscription() {
        let paused = translated([live(7, 0, 3), position(5), own(7, 3, 6), position(9), live(7, 6, 9)]);
        assert_eq!(paused, [(7, 0, 3, false), (7, 3, 5, false), (7, 5, 6, false), (7, 6, 9, false)]);
        let replaced = translated([live(7, 0, 8), own(8, 2, 4), position(9)]);
        assert_eq!(replaced, [(7, 0, 8, false), (8, 2, 4, false)]);
    }
}
