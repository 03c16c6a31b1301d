//! P100 (glances): one query reads many partitions from memory, and one question to each peer confirms them all.
//!
//! The answers are read first, and held. A peer's promise count, asked for afterwards, then shows that its replicas still obey the
//! same terms: see [`NodeRounds`]. So each primary had no successor when it was read. A partition for which any of this
//! fails takes the usual way, which also renews what is known of the peers.

use super::NodeRounds;
use crate::message::PromiseCount;
use crate::replica::{Replica, Role};
use crate::state::State;
use bytes::Bytes;
use types::{NodeId, PartitionId, RangePart, RangeQuery, Seq, Term};

/// The held answers to one query.
#[derive(Debug)]
pub struct Glances {
    query: RangeQuery,
    bounds: (Bytes, Option<Bytes>),
    held: Vec<Held>,
    /// At most 64.
    peers: Vec<Peer>,
}

#[derive(Debug)]
struct Held {
    part: RangePart,
    /// A bit for each of the peers that can still confirm it.
    peers: u64,
    /// How many of them have to.
    lacks: u32,
}

#[derive(Debug)]
struct Peer {
    node: NodeId,
    /// Its count when it last confirmed the terms of the held parts.
    promises: PromiseCount,
    /// The first round that is asked after they were read.
    round: u64,
}

impl Glances {
    /// Without any answer yet.
    pub fn new(query: RangeQuery) -> Glances {
        Glances { bounds: query.range.bounds(), query, held: Vec::new(), peers: Vec::new() }
    }

    /// Reads a replica's part, with `at` as in [`Event::read_range`](crate::Event::read_range). Returns how many keys that has
    /// counted, or `None` if the partition has to take the usual way. All calls must come before the next [`NodeRounds::begin`].
    /// A part needs no question if a follower has `vouched` for its term.
    pub fn take(
        &mut self,
        replica: &mut Replica,
        state: &dyn State,
        at: Seq,
        vouched: Option<Term>,
        rounds: &mut NodeRounds,
    ) -> Option<u64> {
        let Replica { role: Role::Primary(primary), local, .. } = replica else { return None };
        let part = primary.glance(local, state, (&self.query, &self.bounds), at)?;
        let (voters, lacks) = primary.voters();
        let lacks = if vouched == Some(primary.term()) { 0 } else { lacks };
        let mut peers = 0_u64;
        for node in voters.filter(|node| lacks > 0 && local.is_up(*node)) {
            let promises = rounds.confirmed_at(node, local.partition, primary.term())?;
            let place = self.peers.iter().position(|peer| peer.node == node).unwrap_or_else(|| {
                self.peers.push(Peer { node, promises, round: rounds.next_round(node) });
                self.peers.len() - 1
            });
            peers |= 1_u64.checked_shl(place as u32).filter(|_| self.peers[place].promises == promises)?;
        }
        let counted = part.count;
        (peers.count_ones() >= lacks).then(|| {
            self.held.push(Held { part, peers, lacks });
            counted
        })
    }

    /// A peer's count has arrived. Returns the partitions that have to take the usual way after all.
    pub fn on_counted(
        &mut self,
        from: NodeId,
        round: u64,
        promises: PromiseCount,
        rounds: &NodeRounds,
    ) -> Vec<PartitionId> {
        let answers = |peer: &Peer| peer.node == from && peer.round <= round && rounds.has_asked(from, round);
        let Some(place) = self.peers.iter().take(64).position(answers) else { return Vec::new() };
        let (bit, is_unchanged) = (1 << place, self.peers[place].promises == promises);
        let doubtful = self.held.extract_if(.., |held| {
            let was_asked = held.peers & bit != 0;
            held.peers &= !bit;
            held.lacks = held.lacks.saturating_sub(u32::from(was_asked && is_unchanged));
            was_asked && !is_unchanged
        });
        doubtful.map(|held| held.part.partition).collect()
    }

    /// The parts that may be given to the client.
    pub fn take_confirmed(&mut self) -> Vec<RangePart> {
        self.held.extract_if(.., |held| held.lacks == 0).map(|held| held.part).collect()
    }

    /// The answer of a peer is late, or may be lost. Returns the partitions that were held.
    pub fn give_up(&mut self) -> Vec<PartitionId> {
        self.held.drain(..).map(|held| held.part.partition).collect()
    }

    /// Whether no part is held.
    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }
}
