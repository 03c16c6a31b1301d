//! P109 (refills): finds out when the rounds of one stream arrive.
//!
//! Each batch carries a *mark*, which counts the bytes of the stream's messages, and repeats the last mark that its sender has received.
//! Pings make the peer answer at once.

use replcore::{Refills, Settings, Wish};
use std::time::{Duration, Instant};
use types::PartitionId;
use wire::v1;

#[derive(Debug)]
pub(super) struct Rounds {
    refills: Refills,
    /// The zero of the clock of `refills`.
    began: Instant,
    /// The marks of the last message in the outbox, of the last round, and of the last batch with a ping.
    queued: u64,
    round: u64,
    pinged: u64,
    /// The peer's last mark.
    heard: u64,
}

impl Default for Rounds {
    fn default() -> Rounds {
        let refills = Refills::new(&Settings::default());
        Rounds { refills, began: Instant::now(), queued: 1, round: 0, pinged: 0, heard: 0 }
    }
}

impl Rounds {
    fn ms(&self, now: Instant) -> u64 {
        (now - self.began).as_millis().try_into().unwrap_or(u64::MAX)
    }

    pub(super) fn want(&mut self, partition: PartitionId, wish: Wish) {
        self.refills.want(partition, wish);
    }

    pub(super) fn next(&mut self, now: Instant) -> Option<Vec<(PartitionId, usize)>> {
        self.refills.next_round(self.ms(now))
    }

    /// The outbox has taken messages of this size.
    pub(super) fn count(&mut self, bytes: usize) {
        self.queued += bytes as u64;
    }

    /// The outbox has all messages of the round.
    pub(super) fn end(&mut self, now: Instant) {
        // Even an empty round has a mark of its own.
        self.queued += 1;
        self.round = self.queued;
        self.refills.on_sent(self.ms(now), self.round);
    }

    /// Completes a batch that leaves `waiting_bytes` in the outbox.
    pub(super) fn mark(&mut self, batch: &mut v1::PeerBatch, waiting_bytes: usize) {
        (batch.mark, batch.heard_mark) = (self.queued - waiting_bytes as u64, self.heard);
        batch.ping |= self.pinged < self.round;
        if batch.ping {
            self.pinged = batch.mark;
        }
    }

    /// Returns whether the peer's batch ends a round.
    pub(super) fn on_batch(&mut self, now: Instant, batch: &v1::PeerBatch) -> bool {
        self.heard = batch.mark;
        // A node of 0.7 knows no marks. Its pong may be the answer to an earlier ping, which only makes the window too large.
        let arrived = if batch.mark == 0 && batch.pong { self.pinged } else { batch.heard_mark };
        self.refills.on_arrived(self.ms(now), arrived, self.queued)
    }

    /// For how long the oldest round has been on its way.
    pub(super) fn delay(&self, now: Instant) -> Duration {
        Duration::from_millis(self.refills.delay_ms(self.ms(now)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A round of 1,000 bytes, of which a first batch takes 400. Returns its two batches.
    fn send_round(rounds: &mut Rounds, now: Instant) -> [v1::PeerBatch; 2] {
        rounds.want(PartitionId(0), Wish { least_bytes: 1, bytes: 1, is_urgent: false });
        rounds.next(now).unwrap();
        rounds.count(1_000);
        rounds.end(now);
        [600, 0].map(|waiting_bytes| {
            let mut batch = v1::PeerBatch::default();
            rounds.mark(&mut batch, waiting_bytes);
            batch
        })
    }

    /// Guards against a round that ends while a part of it is still in the line, and against one that never ends with a peer of 0.7.
    #[test]
    fn a_round_ends_when_its_last_batch_has_arrived() {
        let (mut rounds, mut peer, now) = (Rounds::default(), Rounds::default(), Instant::now());
        let ends = send_round(&mut rounds, now).map(|batch| {
            let mut answer = v1::PeerBatch { pong: batch.ping, ..Default::default() };
            peer.on_batch(now, &batch);
            peer.mark(&mut answer, 0);
            (answer.pong, rounds.on_batch(now, &answer))
        });
        assert_eq!(ends, [(true, false), (true, true)]);
        send_round(&mut rounds, now);
        assert!(!rounds.on_batch(now, &v1::PeerBatch::default()));
        assert!(rounds.on_batch(now, &v1::PeerBatch { pong: true, ..Default::default() }));
    }
}
