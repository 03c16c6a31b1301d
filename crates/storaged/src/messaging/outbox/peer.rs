//! The messages that wait for one peer. Every shard adds messages, and the current stream sends all that wait as one batch.
//!
//! Messages are dropped while no stream is up, and when too many bytes wait. Replicas repeat messages that get no answer. A new
//! [`DeliveryPeriod`] tells them to do so at once.

use super::line::Line;
use super::rounds::Rounds;
use crate::messaging::codec::replication::wire_bytes;
use crate::messaging::log_position::LogPosition;
use bytes::Bytes;
use daemon::KnownMarks;
use dispatcher::memory::{Held, PEERS};
use parking_lot::Mutex;
use replcore::Wish;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use types::{Incarnation, NodeId, PartitionId};
use wire::v1;

/// One peer's queue may take the free memory divided by this number.
const FREE_MEMORY_DIVISOR: usize = 2;
/// A batch ends once it has this many bytes.
const BATCH_BYTES: usize = 2 << 20;

/// Numbers the periods within which no message is lost. Messages of earlier periods may have been lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct DeliveryPeriod(u64);

/// Numbers the streams of an outbox.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct StreamNumber(u64);

/// P6 (addressed messages): how this node identifies itself in every batch.
#[derive(Clone, Debug, Default)]
pub(crate) struct SenderIdentity {
    pub(crate) cluster: Bytes,
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    /// P32 (stale copies): how far this node's log is synced, and the marks that other nodes have reported for their logs.
    pub(crate) synced: LogPosition,
    pub(crate) marks: KnownMarks,
    pub(crate) redis_port: Option<u16>,
}

#[derive(Debug)]
pub(crate) struct PeerOutbox {
    peer: NodeId,
    sender: SenderIdentity,
    state: Mutex<State>,
    drained: Notify,
    /// P109 (refills): the next round may be possible.
    round_due: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The number of the current stream. Increasing it ends that stream.
    streams: u64,
    periods: u64,
    up: bool,
    /// The incarnation of the peer at the other end of the current stream, or 0 if it is not known yet.
    incarnation: Incarnation,
    /// What the peer has said about itself in its latest greeting.
    introduction: Option<dispatcher::Peer>,
    /// The next batch is the greeting.
    greet: bool,
    /// Whether the next batch carries a ping, and whether it answers the peer's ping.
    ping: bool,
    pong: bool,
    /// P30 (agreed time): the question for the peer's time, and the answer to its question, that the next batch carries.
    clock_question: u64,
    clock_answer: Option<v1::ClockAnswer>,
    /// P78 (slow is not dead): the peer should get a batch, even an empty one, because it is still sending a long one.
    shows_receiving: bool,
    /// Messages were sent since the last ping.
    was_used: bool,
    line: Line,
    rounds: Rounds,
    /// Since when `messages` has not been empty.
    waiting_since: Option<Instant>,
    messages: Vec<v1::PeerMessage>,
    bytes: usize,
    memory: Option<Held>,
    /// Messages were dropped since the outbox was last empty.
    overflowed: bool,
    /// Wakes the current stream, which waits for messages.
    writer: Option<Waker>,
}

impl State {
    fn waited(&self, now: Instant) -> Duration {
        self.waiting_since.map_or(Duration::ZERO, |since| now - since)
    }

    fn set_bytes(&mut self, bytes: usize) {
        self.bytes = bytes;
        self.waiting_since = (bytes > 0).then(|| self.waiting_since.unwrap_or_else(Instant::now));
        self.memory.get_or_insert_with(|| PEERS.take(0)).set(bytes);
    }
}

impl PeerOutbox {
    pub(crate) fn new(peer: NodeId, sender: SenderIdentity) -> PeerOutbox {
        PeerOutbox { peer, sender, state: Mutex::default(), drained: Notify::new(), round_due: Notify::new() }
    }

    pub(crate) fn peer(&self) -> NodeId {
        self.peer
    }

    /// What the peer has said about itself. `None` before its first greeting.
    pub(crate) fn introduction(&self) -> Option<dispatcher::Peer> {
        self.state.lock().introduction
    }

    pub(crate) fn introduce(&self, greeting: &v1::PeerBatch) {
        let redis_port = u16::try_from(greeting.redis_port).ok().filter(|port| *port != 0);
        self.state.lock().introduction = Some(dispatcher::Peer { node: self.peer, redis_port });
    }

    /// Takes all `messages`, or drops them if no stream is up or too many bytes wait.
    pub(crate) fn send(&self, messages: &mut Vec<v1::PeerMessage>) {
        let writer = {
            let mut state = self.state.lock();
            if !state.up {
                messages.clear();
                return;
            }
            let added: usize = messages.iter().map(wire_bytes).sum();
            let bytes = state.bytes + added;
            if state.bytes > 0 && bytes > PEERS.free() / FREE_MEMORY_DIVISOR {
                messages.clear();
                state.overflowed = true;
                return;
            }
            state.set_bytes(bytes);
            state.rounds.count(added);
            state.messages.append(messages);
            state.was_used = true;
            state.writer.take()
        };
        wake(writer);
    }

    /// Begins a new stream. It sends a greeting, and no messages before [`PeerOutbox::open`].
    pub(crate) fn attach(&self) -> StreamNumber {
        let mut state = self.state.lock();
        state.streams += 1;
        state.up = false;
        state.incarnation = Incarnation(0);
        state.greet = true;
        state.rounds = Rounds::default();
        (state.ping, state.pong, state.clock_answer) = (false, false, None);
        state.messages.clear();
        state.set_bytes(0);
        state.overflowed = false;
        let number = StreamNumber(state.streams);
        // Wake the previous stream, so that it notices that it is over.
        let writer = state.writer.take();
        drop(state);
        wake(writer);
        number
    }

    /// Marks the stream as up, with this incarnation of the peer at the other end. Returns false if a newer stream has replaced it.
    pub(crate) fn open(&self, stream: StreamNumber, incarnation: Incarnation) -> bool {
        let mut state = self.state.lock();
        if state.streams != stream.0 {
            return false;
        }
        state.up = true;
        state.periods += 1;
        state.line.open(Instant::now());
        state.incarnation = incarnation;
        // A question for the time may be waiting.
        let writer = state.writer.take();
        drop(state);
        wake(writer);
        true
    }

    /// Ends the stream. Returns false if a newer stream had replaced it.
    pub(crate) fn detach(&self, stream: StreamNumber) -> bool {
        let mut state = self.state.lock();
        if state.streams != stream.0 {
            return false;
        }
        state.streams += 1;
        state.up = false;
        state.messages = Vec::new();
        state.set_bytes(0);
        let writer = state.writer.take();
        drop(state);
        wake(writer);
        true
    }

    /// Ends the current stream.
    pub(crate) fn close(&self) {
        let stream = StreamNumber(self.state.lock().streams);
        self.detach(stream);
    }

    /// Records a batch from the peer. A ping is answered at once.
    pub(crate) fn heard(&self, batch: &v1::PeerBatch) {
        let bytes = batch.messages.iter().map(wire_bytes).sum();
        let mut state = self.state.lock();
        state.line.count(bytes);
        let now = Instant::now();
        state.line.on_batch(now, batch);
        if state.rounds.on_batch(now, batch) {
            self.round_due.notify_waiters();
        }
        if batch.ping {
            state.pong = true;
            let writer = state.writer.take();
            drop(state);
            wake(writer);
        }
    }

    /// P78 (slow is not dead): a part of a long batch has arrived. The peer is told, because its pings wait behind that batch.
    pub(crate) fn heard_bytes(&self) {
        let mut state = self.state.lock();
        state.line.on_bytes(Instant::now());
        state.shows_receiving = true;
        let writer = state.writer.take();
        drop(state);
        wake(writer);
    }

    /// P109 (refills): a primary has data for the peer, which is behind. A new stream forgets that, and the primaries ask again.
    pub(crate) fn want_turn(&self, partition: PartitionId, wish: Wish) {
        self.state.lock().rounds.want(partition, wish);
        self.round_due.notify_waiters();
    }

    /// Waits for the next turns. Call [`PeerOutbox::end_round`] when their messages are here. Never returns if the stream is over.
    pub(crate) async fn next_round(&self, stream: StreamNumber) -> Vec<(PartitionId, usize)> {
        loop {
            let due = self.round_due.notified();
            let turns = Some(self.state.lock())
                .filter(|state| state.streams == stream.0)
                .and_then(|mut state| state.rounds.next(Instant::now()));
            match turns {
                Some(turns) => return turns,
                None => due.await,
            }
        }
    }

    pub(crate) fn end_round(&self, stream: StreamNumber) {
        let mut state = self.state.lock();
        if state.streams == stream.0 {
            state.rounds.end(Instant::now());
            drop(state);
            self.ping();
        }
    }

    /// Asks the peer to answer at once.
    pub(crate) fn ping(&self) {
        let writer = {
            let mut state = self.state.lock();
            if !state.up {
                return;
            }
            (state.ping, state.was_used) = (true, false);
            state.line.on_ping(Instant::now());
            state.writer.take()
        };
        wake(writer);
    }

    /// P30 (agreed time): asks the peer for its time.
    pub(crate) fn ask_clock(&self, question: u64) {
        let mut state = self.state.lock();
        state.clock_question = question;
        let writer = state.writer.take();
        drop(state);
        wake(writer);
    }

    /// Answers the peer's question for the time.
    pub(crate) fn tell_clock(&self, answer: v1::ClockAnswer) {
        let mut state = self.state.lock();
        state.clock_answer = Some(answer);
        let writer = state.writer.take();
        drop(state);
        wake(writer);
    }

    /// Pings once if much data has crossed the line, or if the peer has sent nothing for a while: for `in_use` if messages were sent
    /// to it, otherwise for `idle`.
    pub(crate) fn ping_if_due(&self, in_use: Duration, idle: Duration) {
        let state = self.state.lock();
        if state.line.wants_ping(Instant::now(), if state.was_used { in_use } else { idle }) {
            drop(state);
            self.ping();
        }
    }

    /// See [`Line::awaits_pong_for`]. `None` while no stream is up.
    pub(crate) fn awaits_pong_for(&self) -> Option<Duration> {
        let state = self.state.lock();
        state.line.awaits_pong_for(Instant::now()).filter(|_| state.up)
    }

    /// See [`Line::silence`].
    pub(crate) fn silence(&self) -> Option<Duration> {
        self.state.lock().line.silence(Instant::now())
    }

    /// See [`Line::delay_ms`].
    pub(crate) fn delay_ms(&self) -> u64 {
        let (mut state, now) = (self.state.lock(), Instant::now());
        let waited = state.waited(now).max(state.rounds.delay(now));
        state.line.note_wait(now, waited);
        state.line.delay_ms(now)
    }

    /// See [`Line::round_trip`].
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        self.state.lock().line.round_trip()
    }

    /// See [`Line::is_distant`].
    pub(crate) fn is_distant(&self) -> bool {
        self.state.lock().line.is_distant()
    }

    /// `None` while no stream is up.
    pub(crate) fn delivery_period(&self) -> Option<DeliveryPeriod> {
        let state = self.state.lock();
        state.up.then_some(DeliveryPeriod(state.periods))
    }

    /// Waits until an outbox that had dropped messages is empty again, which begins a new delivery period.
    pub(crate) async fn drained(&self) {
        self.drained.notified().await;
    }

    /// What `stream` sends next, or `None` when the stream is over.
    pub(crate) fn poll_batch(&self, stream: StreamNumber, context: &mut Context<'_>) -> Poll<Option<v1::PeerBatch>> {
        let mut state = self.state.lock();
        if state.streams != stream.0 {
            return Poll::Ready(None);
        }
        if std::mem::take(&mut state.greet) {
            let confirmed = self.sender.marks.of(self.peer).map(Into::into);
            return Poll::Ready(Some(v1::PeerBatch {
                confirmed,
                redis_port: self.sender.redis_port.map_or(0, u32::from),
                ..self.batch(&mut state, Instant::now(), Incarnation(0), Vec::new())
            }));
        }
        let compares_clocks = state.up && (state.clock_question != 0 || state.clock_answer.is_some());
        let shows_receiving = std::mem::take(&mut state.shows_receiving) && state.up;
        if state.messages.is_empty() && !state.ping && !state.pong && !compares_clocks && !shows_receiving {
            state.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        let (now, bytes_before) = (Instant::now(), state.bytes);
        let waited_ms = millis(state.waited(now));
        let mut bytes = 0;
        let fitting = state.messages.iter().take_while(|message| {
            let before = bytes;
            bytes += wire_bytes(message);
            before < BATCH_BYTES
        });
        let count = fitting.count();
        let messages = if count == state.messages.len() {
            state.set_bytes(0);
            if std::mem::take(&mut state.overflowed) {
                state.periods += 1;
                self.drained.notify_one();
            }
            // The next batch is likely of the same size.
            std::mem::replace(&mut state.messages, Vec::with_capacity(count.min(256)))
        } else {
            let messages: Vec<_> = state.messages.drain(..count).collect();
            let left = state.bytes - messages.iter().map(wire_bytes).sum::<usize>();
            state.set_bytes(left);
            messages
        };
        let (incarnation, sent_bytes) = (state.incarnation, bytes_before - state.bytes);
        state.line.count(sent_bytes);
        let mut batch = v1::PeerBatch { waited_ms, ..self.batch(&mut state, now, incarnation, messages) };
        state.rounds.mark(&mut batch, bytes_before - sent_bytes);
        Poll::Ready(Some(batch))
    }

    fn batch(
        &self,
        state: &mut State,
        now: Instant,
        to_incarnation: Incarnation,
        messages: Vec<v1::PeerMessage>,
    ) -> v1::PeerBatch {
        if state.clock_question != 0 {
            state.line.on_question(now, state.clock_question);
        }
        v1::PeerBatch {
            cluster: self.sender.cluster.clone(),
            from_node: self.sender.node.0,
            from_incarnation: self.sender.incarnation.0,
            to_node: self.peer.0,
            to_incarnation: to_incarnation.0,
            messages,
            ping: std::mem::take(&mut state.ping),
            pong: std::mem::take(&mut state.pong),
            synced: self.sender.synced.get(),
            confirmed: None,
            redis_port: 0,
            clock_question: std::mem::take(&mut state.clock_question),
            clock_answer: state.clock_answer.take(),
            heard_ago_ms: state.line.heard_ago(now).map_or(0, millis),
            waited_ms: 0,
            mark: 0,
            heard_mark: 0,
        }
    }

    /// P6 (addressed messages): checks that a batch is from the peer's incarnation `from`, and for this incarnation of this node.
    /// A greeting does not name the receiver's incarnation, because its sender does not know it yet.
    ///
    /// # Errors
    /// One line that says what does not match.
    pub(crate) fn check(&self, batch: &v1::PeerBatch, from: Option<Incarnation>) -> Result<(), String> {
        let SenderIdentity { cluster, node, incarnation, .. } = &self.sender;
        if batch.cluster != cluster {
            return Err("it is for another cluster".to_owned());
        }
        if batch.from_node != self.peer.0 || batch.to_node != node.0 {
            return Err(format!("it is from n{} for n{}", batch.from_node, batch.to_node));
        }
        let greets = batch.to_incarnation == 0 && batch.messages.is_empty();
        if batch.to_incarnation != incarnation.0 && !greets {
            return Err(format!("it is for start {} of this node, this is {}", batch.to_incarnation, incarnation.0));
        }
        if let Some(from) = from
            && batch.from_incarnation != from.0
        {
            return Err(format!("it is from start {} of {}, not {}", batch.from_incarnation, self.peer, from.0));
        }
        Ok(())
    }
}

fn millis(duration: Duration) -> u32 {
    duration.as_millis().try_into().unwrap_or(u32::MAX)
}

fn wake(writer: Option<Waker>) {
    if let Some(writer) = writer {
        writer.wake();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use futures::future::poll_fn;
    use wire::v1::peer_message::Body;

    fn outbox() -> PeerOutbox {
        PeerOutbox::new(
            NodeId(2),
            SenderIdentity {
                cluster: Bytes::from_static(&[7; 16]),
                node: NodeId(1),
                incarnation: Incarnation(4),
                ..Default::default()
            },
        )
    }

    fn message(partition: u32, payload_bytes: usize) -> v1::PeerMessage {
        let entries = vec![v1::LogEntry { term: 1, payload: Bytes::from(vec![0; payload_bytes]) }];
        let body = Body::Append(v1::Append { entries, ..Default::default() });
        v1::PeerMessage { partition, term: 1, body: Some(body) }
    }

    async fn next(outbox: &PeerOutbox, stream: StreamNumber) -> Option<v1::PeerBatch> {
        poll_fn(|context| outbox.poll_batch(stream, context)).await
    }

    /// Guards P6 (addressed messages) against messages that leave before both ends know each other's incarnation.
    #[tokio::test]
    async fn a_stream_greets_before_anything_else() {
        let outbox = outbox();
        outbox.send(&mut vec![message(1, 1)]);
        let stream = outbox.attach();
        outbox.send(&mut vec![message(2, 1)]);
        let greeting = next(&outbox, stream).await.unwrap();
        assert_eq!((greeting.to_incarnation, greeting.messages.len()), (0, 0));
        assert!(outbox.open(stream, Incarnation(9)));
        outbox.send(&mut vec![message(3, 1)]);
        outbox.send(&mut vec![message(4, 1)]);
        let batch = next(&outbox, stream).await.unwrap();
        assert_eq!((batch.from_incarnation, batch.to_incarnation), (4, 9));
        assert_eq!(batch.messages.iter().map(|m| m.partition).collect::<Vec<_>>(), [3, 4]);
    }

    /// Guards against an old stream that takes messages meant for its successor, or ends it.
    #[tokio::test]
    async fn a_new_stream_replaces_the_old_one() {
        let outbox = outbox();
        let old = outbox.attach();
        outbox.open(old, Incarnation(1));
        let first_period = outbox.delivery_period();
        let new = outbox.attach();
        assert!(!outbox.open(old, Incarnation(1)));
        assert!(outbox.open(new, Incarnation(2)));
        assert_ne!(outbox.delivery_period(), first_period);
        assert_eq!(next(&outbox, old).await, None);
        assert!(!outbox.detach(old));
        assert!(outbox.delivery_period().is_some());
        assert!(outbox.detach(new));
        assert_eq!(outbox.delivery_period(), None);
    }

    /// Guards P19 (failover) against pings that wait for other messages, and against counting the silence of a version that
    /// answers no pings.
    #[tokio::test]
    async fn a_ping_is_answered_at_once() {
        let (one, other) = (outbox(), outbox());
        let (asks, answers) = (one.attach(), other.attach());
        for (outbox, stream) in [(&one, asks), (&other, answers)] {
            next(outbox, stream).await.unwrap();
            outbox.open(stream, Incarnation(1));
        }
        one.ping();
        let ping = next(&one, asks).await.unwrap();
        assert!(ping.ping && !ping.pong && ping.messages.is_empty());
        other.heard(&ping);
        let pong = next(&other, answers).await.unwrap();
        assert!(pong.pong && !pong.ping);
        assert_eq!((one.silence(), other.silence()), (None, None));
        one.heard(&pong);
        assert!(one.silence().is_some());
    }

    /// Guards P19 (failover) and P78 (slow is not dead) against batches that don't say what their sender has heard, and against a
    /// receiver that stays silent during a long batch.
    #[tokio::test]
    async fn a_batch_says_when_its_sender_last_received_something() {
        let outbox = outbox();
        let stream = outbox.attach();
        next(&outbox, stream).await.unwrap();
        outbox.open(stream, Incarnation(1));
        let long_ago = Instant::now().checked_sub(Duration::from_secs(5)).unwrap();
        outbox.state.lock().line.open(long_ago);
        outbox.send(&mut vec![message(1, 1)]);
        outbox.state.lock().waiting_since = Some(long_ago);
        let batch = next(&outbox, stream).await.unwrap();
        assert!(batch.heard_ago_ms >= 5_000 && batch.waited_ms >= 5_000);
        assert_eq!(next(&outbox, stream).now_or_never(), None);
        outbox.heard_bytes();
        let batch = next(&outbox, stream).now_or_never().unwrap().unwrap();
        assert!(batch.heard_ago_ms < 2_500 && batch.waited_ms == 0);
    }

    /// Guards against an outbox that grows without limit, and against replicas that are never told to repeat messages.
    #[tokio::test]
    async fn an_outbox_that_dropped_messages_begins_a_new_period() {
        let outbox = outbox();
        let stream = outbox.attach();
        outbox.open(stream, Incarnation(1));
        next(&outbox, stream).await.unwrap();
        let period = outbox.delivery_period();
        // Two of them fit.
        let bytes = PEERS.free() / 7;
        for _ in 0..4 {
            outbox.send(&mut vec![message(1, bytes)]);
        }
        assert_eq!(next(&outbox, stream).await.unwrap().messages.len(), 1);
        assert_eq!(outbox.delivery_period(), period, "something is still waiting");
        assert_eq!(next(&outbox, stream).await.unwrap().messages.len(), 1);
        outbox.drained().await;
        assert_ne!(outbox.delivery_period(), period);
    }

    /// Guards P6 (addressed messages) against a batch for another cluster, node or incarnation that reaches a replica.
    #[test]
    fn a_batch_for_someone_else_is_refused() {
        let outbox = outbox();
        let good = v1::PeerBatch {
            cluster: Bytes::from_static(&[7; 16]),
            from_node: 2,
            from_incarnation: 5,
            to_node: 1,
            to_incarnation: 4,
            messages: vec![message(1, 1)],
            ..Default::default()
        };
        let from = Some(Incarnation(5));
        assert_eq!(outbox.check(&good, from), Ok(()));
        let spoilt: [fn(&mut v1::PeerBatch); 6] = [
            |b| b.cluster = Bytes::from_static(&[8; 16]),
            |b| b.from_node = 3,
            |b| b.from_incarnation = 4,
            |b| b.to_node = 3,
            |b| b.to_incarnation = 3,
            |b| b.to_incarnation = 0,
        ];
        for spoil in spoilt {
            let mut batch = good.clone();
            spoil(&mut batch);
            assert!(outbox.check(&batch, from).is_err(), "{batch:?}");
        }
    }
}
