//! P109 (refills): how much a node sends at a time to a peer that is catching up.
//!
//! All partitions share the line to a peer, so their primaries take turns. A driver keeps one [`Refills`] for each stream:
//!
//! ```text
//! Effect::WantTurn ──► want ··· next_round ──► Event::Turn, for each ──► on_sent ──► a ping ··· its answer ──► on_arrived
//! ```
//!
//! The *window* limits the bytes of all rounds that are on their way. It follows the time that a round takes, so that the line is busy
//! and its queue is short. The control law is that of FAST TCP.

use crate::settings::Settings;
use std::collections::{BTreeMap, VecDeque};
use types::PartitionId;

/// The queue to aim at. On a long line, it is half a round trip instead.
const QUEUE_MS: u64 = 50;
/// A chunk of a snapshot has this many *steps*. Each round trip adds a step to the window, which makes the shares of several senders equal.
const STEPS_PER_CHUNK: usize = 16;
/// A window of at most this many steps is *small*.
const SMALL_STEPS: usize = 2;
/// If the window stays small for this long, the queue is not ours, and counts as part of the line.
const SMALL_MAX_MS: u64 = 3_000;
/// However long the queue is, the window is at least the stream's other bytes divided by this.
const SHARE_DIVISOR: u64 = 4;
/// After a pause of this length, the line is measured anew.
const FORGET_AFTER_MS: u64 = 10_000;

/// What a primary wants to send in its turn.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Wish {
    /// The first entry or chunk, which can't be divided.
    pub least_bytes: usize,
    pub bytes: usize,
    /// P59 (known cures): clients wait for it, so it goes before all others.
    pub is_urgent: bool,
}

/// Whether a wish can wait, and its number.
type Place = (bool, u64);

/// The refills of one peer. Times are milliseconds of any clock. A *mark* is the number of bytes, of any kind, that the stream has been
/// given so far.
#[derive(Debug)]
pub struct Refills {
    waiting: BTreeMap<Place, (PartitionId, Wish)>,
    places: BTreeMap<PartitionId, Place>,
    wishes: u64,
    /// The bytes of the round that is being sent.
    sending: Option<usize>,
    /// Rounds that have not arrived, the oldest first.
    rounds: VecDeque<Round>,
    step_bytes: usize,
    window_bytes: usize,
    /// The round trip without a queue of our own.
    base_ms: Option<u64>,
    small_since_ms: Option<u64>,
    arrived_ms: u64,
}

#[derive(Debug)]
struct Round {
    bytes: usize,
    mark: u64,
    sent_ms: u64,
}

impl Refills {
    pub fn new(settings: &Settings) -> Refills {
        let step_bytes = settings.chunk_bytes_max.div_ceil(STEPS_PER_CHUNK);
        Refills {
            waiting: BTreeMap::new(),
            places: BTreeMap::new(),
            wishes: 0,
            sending: None,
            rounds: VecDeque::new(),
            step_bytes,
            window_bytes: SMALL_STEPS * step_bytes,
            base_ms: None,
            small_since_ms: None,
            arrived_ms: 0,
        }
    }

    /// Takes an [`Effect::WantTurn`](crate::Effect::WantTurn). It replaces the partition's earlier wish, and inherits its number.
    pub fn want(&mut self, partition: PartitionId, wish: Wish) {
        self.wishes += 1;
        let earlier = self.places.get(&partition).inspect(|place| _ = self.waiting.remove(place));
        let place = (!wish.is_urgent, earlier.map_or(self.wishes, |(_, number)| *number));
        self.places.insert(partition, place);
        self.waiting.insert(place, (partition, wish));
    }

    /// The partitions whose turn it is now, each with its bytes. Call [`Refills::on_sent`] when the stream has their messages.
    ///
    /// The first round is empty. It measures the line.
    pub fn next_round(&mut self, now_ms: u64) -> Option<Vec<(PartitionId, usize)>> {
        if self.waiting.is_empty() || self.sending.is_some() {
            return None;
        }
        if self.rounds.is_empty() && now_ms > self.arrived_ms + FORGET_AFTER_MS {
            (self.base_ms, self.window_bytes) = (None, SMALL_STEPS * self.step_bytes);
        }
        if self.base_ms.is_none() {
            self.sending = self.rounds.is_empty().then_some(0);
            return self.sending.map(|_| Vec::new());
        }
        // Half a window keeps the line busy while the answer to the other half is on its way.
        let room = self.window_bytes.saturating_sub(self.bytes_in_flight()).min(self.window_bytes.div_ceil(2));
        let (mut turns, mut bytes) = (Vec::new(), 0);
        while bytes < room
            && let Some((_, (partition, wish))) = self.waiting.pop_first()
        {
            self.places.remove(&partition);
            let granted = wish.bytes.min(room - bytes).max(wish.least_bytes);
            turns.push((partition, granted));
            bytes += granted;
        }
        self.sending = (!turns.is_empty()).then_some(bytes);
        self.sending.map(|_| turns)
    }

    /// The round ends at this mark.
    pub fn on_sent(&mut self, now_ms: u64, mark: u64) {
        self.rounds.extend(self.sending.take().map(|bytes| Round { bytes, mark, sent_ms: now_ms }));
    }

    /// The peer has received everything up to the mark `arrived`, and the stream is at `mark`. Returns whether that ends a round.
    pub fn on_arrived(&mut self, now_ms: u64, arrived: u64, mark: u64) -> bool {
        let before = self.rounds.len();
        while let Some(round) = self.rounds.pop_front_if(|round| round.mark <= arrived) {
            self.arrived_ms = now_ms;
            self.adapt(now_ms, &round);
            let other_bytes = mark.saturating_sub(arrived).saturating_sub(self.bytes_in_flight() as u64);
            self.window_bytes = self.window_bytes.max((other_bytes / SHARE_DIVISOR) as usize);
        }
        self.rounds.len() < before
    }

    /// P78 (slow is not dead): for how long the oldest round has been on its way.
    pub fn delay_ms(&self, now_ms: u64) -> u64 {
        self.rounds.front().map_or(0, |round| now_ms.saturating_sub(round.sent_ms))
    }

    fn bytes_in_flight(&self) -> usize {
        self.rounds.iter().map(|round| round.bytes).sum()
    }

    /// Within one round trip, the window changes by the ratio of the aim to the time taken, and by a step. It at most doubles or halves.
    fn adapt(&mut self, now_ms: u64, round: &Round) {
        let took_ms = now_ms.saturating_sub(round.sent_ms).max(1);
        let is_limiting = !self.waiting.is_empty();
        let is_small = is_limiting && self.window_bytes.max(round.bytes) <= SMALL_STEPS * self.step_bytes;
        self.small_since_ms = is_small.then(|| self.small_since_ms.unwrap_or(now_ms));
        let is_starved = self.small_since_ms.take_if(|since_ms| now_ms >= *since_ms + SMALL_MAX_MS).is_some();
        let base_ms = self.base_ms.filter(|_| !is_starved).map_or(took_ms, |base_ms| base_ms.min(took_ms));
        self.base_ms = Some(base_ms);
        let aim_ms = base_ms + QUEUE_MS.max(base_ms / 2);
        let bytes = round.bytes.min(self.window_bytes);
        let fitting = ((bytes as u64 * aim_ms / took_ms) as usize).clamp(bytes / 2, 2 * bytes);
        let adapted = self.window_bytes - bytes + fitting + self.step_bytes * bytes / self.window_bytes;
        // A window that is not used proves nothing about the line.
        self.window_bytes = if is_limiting { adapted } else { adapted.min(self.window_bytes) }.max(self.step_bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENDLESS: Wish = Wish { least_bytes: 1_000, bytes: 8 << 20, is_urgent: false };

    /// Senders that always have more share one line. From the second second on, others make each round take `foreign_ms` longer.
    /// Returns the percentage of the line that is used, and the longest queue in milliseconds, both for the last 20 of 30 seconds.
    fn share_a_line(senders: usize, bytes_per_ms: u64, round_trip_ms: u64, foreign_ms: u64) -> (u64, u64) {
        let mut senders: Vec<_> = (0..senders).map(|_| (Refills::new(&Settings::default()), 0)).collect();
        let mut answers = VecDeque::<(u64, usize, u64)>::new();
        let (mut queued, mut carried, mut longest_ms) = (0, 0, 0);
        for now_ms in 0..30_000 {
            while let Some((_, sender, arrived)) = answers.pop_front_if(|(at_ms, ..)| *at_ms <= now_ms) {
                let (refills, mark): &mut (Refills, u64) = &mut senders[sender];
                refills.on_arrived(now_ms, arrived, *mark);
            }
            for (sender, (refills, mark)) in senders.iter_mut().enumerate() {
                refills.want(PartitionId(0), ENDLESS);
                while let Some(turns) = refills.next_round(now_ms) {
                    let bytes = turns.iter().map(|(_, bytes)| *bytes as u64).sum::<u64>();
                    (*mark, queued) = (*mark + bytes + 1, queued + bytes);
                    refills.on_sent(now_ms, *mark);
                    let waits_ms = queued / bytes_per_ms + if now_ms < 1_000 { 0 } else { foreign_ms };
                    answers.push_back((now_ms + waits_ms + round_trip_ms, sender, *mark));
                    refills.want(PartitionId(0), ENDLESS);
                }
            }
            let left = queued.min(bytes_per_ms);
            if now_ms >= 10_000 {
                (carried, longest_ms) = (carried + left, longest_ms.max(queued / bytes_per_ms));
            }
            queued -= left;
        }
        (carried / (200 * bytes_per_ms), longest_ms)
    }

    /// Guards against a refill that fills the queue of a thin line, and against one that leaves a quick or a long line idle.
    #[test]
    fn the_line_is_busy_and_its_queue_is_short() {
        for line @ (senders, bytes_per_ms, round_trip_ms) in
            [(1, 2_500, 20), (2, 2_500, 20), (8, 2_500, 20), (2, 600, 20), (1, 100_000, 1), (2, 12_000, 150)]
        {
            let (percent, queue_ms) = share_a_line(senders, bytes_per_ms, round_trip_ms, 0);
            assert!(percent >= 90 && queue_ms <= 150, "{line:?}: {percent} %, {queue_ms} ms");
        }
    }

    /// Guards against a replica that never catches up, because a download keeps the line's queue full.
    #[test]
    fn the_queue_of_others_starves_no_refill() {
        let (percent, _) = share_a_line(1, 2_500, 20, 200);
        assert!(percent >= 80, "{percent} %");
    }

    /// Guards against the same, if the node's own writes fill the queue.
    #[test]
    fn a_refill_keeps_its_share_of_the_stream() {
        let mut refills = Refills::new(&Settings::default());
        refills.want(PartitionId(0), ENDLESS);
        assert_eq!(refills.next_round(0), Some(Vec::new()));
        refills.on_sent(0, 1);
        assert_eq!(refills.next_round(0), None, "the line is not measured yet");
        assert!(refills.on_arrived(100, 1, 1 + 8_000_000));
        assert_eq!(refills.next_round(100), Some(vec![(PartitionId(0), 1_000_000)]));
    }

    /// P59 (known cures). Guards against clients that wait for the refills of other partitions, and against a turn that is given twice.
    #[test]
    fn urgent_wishes_go_first() {
        let mut refills = Refills::new(&Settings::default());
        let short = Wish { least_bytes: 10, bytes: 10, is_urgent: false };
        [7, 3, 5, 7].into_iter().for_each(|partition| refills.want(PartitionId(partition), short));
        refills.want(PartitionId(5), Wish { is_urgent: true, ..short });
        refills.next_round(0);
        refills.on_sent(0, 1);
        refills.on_arrived(1, 1, 1);
        assert_eq!(refills.next_round(1), Some([5, 7, 3].map(|partition| (PartitionId(partition), 10)).into()));
    }
}
