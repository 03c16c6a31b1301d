//! P17 (confirmed reads): the short way for a plain read, where one follower completes the majority.
//!
//! The read waits here, unknown to its replica, until the follower has answered the next question for its promise count. If
//! the count is unchanged, the follower vouches for the term, and the read is answered at once. Otherwise, or if the answer is
//! late, it takes the usual way. [`replcore::NodeRounds`] decides.
//!
//! No read waits here for a follower that is far away, because it would only lose time.

use super::count_queue::CountedRead;
use super::spare_questions::{HOLD_MS, asked_first};
use super::worker::Shard;
use crate::mail::client_request::ClientRequest;
use crate::mail::outbox::client::ClientOutbox;
use crate::mail::request_counts::Answered;
use replcore::{AwaitedCount, PromiseCount};
use std::sync::Arc;
use types::NodeId;
use wire::requests::ClientOperation;

impl Shard {
    /// Returns the request if it has to take the usual way.
    pub(super) fn await_count(&mut self, outbox: &Arc<ClientOutbox>, request: ClientRequest) -> Option<ClientRequest> {
        let Some((follower, awaited)) = self.count_to_await(&request) else { return Some(request) };
        let arrived = Answered::begin(&request.operation, request.partition);
        let read = CountedRead { outbox: outbox.clone(), request, arrived, awaited, due: self.now.after_ms(HOLD_MS) };
        self.counted_reads.push(follower, read);
        None
    }

    fn count_to_await(&mut self, request: &ClientRequest) -> Option<(NodeId, AwaitedCount)> {
        let is_plain = matches!(request.operation, ClientOperation::Get(_)) && request.vouched_term.is_none();
        if !is_plain || self.stops_at.is_some() || self.spare_questions.asks_all(self.now) {
            return None;
        }
        let configuration = self.context.view.configuration(request.partition)?;
        let is_up = |peer| self.peers.get(&peer).is_some_and(Option::is_some);
        let follower = asked_first(self.context.identity.node, &configuration.replicas, is_up);
        let follower = follower.filter(|follower| self.counted_reads.is_near(*follower))?;
        Some((follower, self.rounds.await_count(follower, request.partition, configuration)?))
    }

    /// Continues the reads that have waited for this answer.
    pub(super) fn continue_counted_reads(&mut self, from: NodeId, round: u64, promises: PromiseCount) {
        self.counted_reads.round_ends(from, round, self.now);
        while let Some(read) =
            self.counted_reads.take_answered(from, |awaited| self.rounds.answers(awaited, from, round))
        {
            let CountedRead { outbox, request, arrived, awaited, .. } = read;
            let request = ClientRequest { vouched_term: awaited.vouched_term(promises), ..request };
            if !self.answer_at_once(&outbox, &request, Some(arrived)) {
                self.pass_to_replica(&outbox, request);
            }
        }
    }

    /// The follower is slow or gone: the replicas ask all followers.
    pub(super) fn end_overdue_counted_reads(&mut self) {
        while let Some(CountedRead { outbox, request, .. }) = self.counted_reads.take_overdue(self.now) {
            self.spare_questions.ask_all(self.now);
            self.pass_to_replica(&outbox, request);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::mail::codec::replication::from_wire;
    use crate::mail::outbox::peer::{PeerOutbox, SenderIdentity};
    use crate::mail::shard_inbox::ShardInput;
    use crate::shard::test_bench::{Bench, ME, get};
    use futures::future::poll_fn;
    use replcore::{Body, MemoryBudget, Message, PromiseCount};
    use std::sync::Arc;
    use std::time::Duration;
    use tokio::sync::mpsc;
    use types::{EntryId, Incarnation, NodeId, PartitionId, Seq, Term};

    /// The primary of three replicas, and what it asks its followers about reads. Both have confirmed a read at count 31.
    async fn primary() -> (Bench, mpsc::UnboundedReceiver<(NodeId, Body)>) {
        let bench = Bench::start(MemoryBudget { bytes: 1 << 30 }, vec![ME, NodeId(2), NodeId(3)]);
        let (asked, mut questions) = mpsc::unbounded_channel();
        for follower in [NodeId(2), NodeId(3)] {
            let sender = SenderIdentity { node: ME, incarnation: Incarnation(1), ..Default::default() };
            let outbox = Arc::new(PeerOutbox::new(follower, sender));
            let (stream, asked) = (outbox.attach(), asked.clone());
            assert!(outbox.open(stream, Incarnation(1)));
            bench.peers.insert(outbox.clone());
            bench.shard.send(ShardInput::PeerStreamChanged(follower)).await;
            tokio::spawn(async move {
                while let Some(batch) = poll_fn(|context| outbox.poll_batch(stream, context)).await {
                    let bodies = batch.messages.into_iter().map(|message| from_wire(message).unwrap().1.body);
                    for body in bodies.filter(|body| matches!(body, Body::Confirm { .. } | Body::CountPromises { .. }))
                    {
                        let _test_has_ended = asked.send((follower, body));
                    }
                }
            });
        }
        bench.end_of_burst().await;
        bench.followers_say(Body::Sealed { last: EntryId::ZERO, committed: Seq(0) }).await;
        bench.end_of_burst().await;
        bench.followers_say(Body::Prepared { seq: Seq(1) }).await;
        bench.send(vec![get(0, "key")]).await;
        let Some((_, Body::Confirm { nonce })) = questions.recv().await else { panic!("no count is known yet") };
        bench.followers_say(Body::Confirmed { nonce, promises: PromiseCount(31) }).await;
        bench.answers().await;
        (bench, questions)
    }

    async fn tell_count(bench: &Bench, from: NodeId, round: u64, count: u64) {
        let body = Body::PromisesCounted { round, promises: PromiseCount(count) };
        let messages = vec![(PartitionId(0), Message { term: Term(0), body })];
        bench.shard.send(ShardInput::PeerMessages { from, messages }).await;
    }

    /// Guards P17 against a deposed primary that answers although its followers have promised something since.
    #[tokio::test]
    async fn a_changed_count_confirms_no_read() {
        let (bench, mut questions) = primary().await;
        bench.send(vec![get(0, "key")]).await;
        loop {
            tokio::select! {
                biased;
                answers = bench.answers() => panic!("{answers:?}"),
                question = questions.recv() => match question.unwrap() {
                    (from, Body::CountPromises { round }) => tell_count(&bench, from, round, 32).await,
                    _the_replica_itself_is_asked => break,
                },
            }
        }
    }

    /// Guards against reads that hang with a silent follower although the other one would answer.
    #[tokio::test]
    async fn the_other_follower_confirms_if_the_first_is_silent() {
        let (bench, mut questions) = primary().await;
        bench.send(vec![get(0, "key")]).await;
        let third_node = async {
            while let Some(question) = questions.recv().await {
                if let (NodeId(3), Body::CountPromises { round }) = question {
                    tell_count(&bench, NodeId(3), round, 31).await;
                }
            }
        };
        tokio::select! {
            () = third_node => unreachable!("the streams stay open"),
            answers = tokio::time::timeout(Duration::from_secs(10), bench.answers()) => assert!(answers.is_ok()),
        }
    }
}
