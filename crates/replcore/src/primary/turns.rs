//! P109 (refills): committed entries and the chunks of snapshots leave only in this partition's turn.
//!
//! A follower that keeps up never waits for a turn, because it is sent each entry before the commit. [`Refills`](crate::Refills) hands
//! out the turns.

use super::Primary;
use super::follower_progress::{FollowerProgress, sent_bytes};
use crate::delays::Delays;
use crate::effect::Effect;
use crate::local_replica::LocalReplica;
use crate::message::Body;
use crate::refills::Wish;
use types::{NodeId, Seq};

impl FollowerProgress {
    /// Whether its next entry leaves only in a turn.
    pub(super) fn needs_turn_for_entries(&self, committed: Seq) -> bool {
        self.is_refilling && self.next <= committed
    }

    /// Whether it owes no answer, because everything that it lacks waits for a turn.
    pub(super) fn only_waits_for_turn(&self) -> bool {
        self.wish.is_some() && self.in_flight.is_empty() && !self.snapshot.as_ref().is_some_and(|it| it.awaits_answer())
    }

    fn needs_turn(&self, local: &LocalReplica) -> bool {
        let has_room = || self.in_flight_bytes() < local.settings.window_bytes_max;
        let has_data = match &self.snapshot {
            Some(snapshot) => snapshot.unsent_bytes().next().is_some(),
            None => self.needs_turn_for_entries(local.data.committed) && has_room(),
        };
        has_data && local.is_up(self.node)
    }

    fn make_wish(&self, local: &LocalReplica, flushed: Seq, is_urgent: bool) -> Wish {
        let room = local.settings.window_bytes_max.saturating_sub(self.in_flight_bytes());
        let sizes: Vec<usize> = match &self.snapshot {
            Some(snapshot) => snapshot.unsent_bytes().collect(),
            None => local.data.log.range(self.next, flushed, room).iter().map(sent_bytes).collect(),
        };
        Wish { least_bytes: sizes.first().copied().unwrap_or(0), bytes: sizes.iter().sum(), is_urgent }
    }
}

impl Primary {
    /// Asks once for each turn, and again if its urgency changes.
    pub(super) fn ask_for_turns(&mut self, local: &mut LocalReplica) {
        for place in 0..self.followers.len() {
            let follower = &self.followers[place];
            if !follower.needs_turn(local) {
                self.followers[place].wish = None;
                continue;
            }
            let is_urgent = follower.votes && self.clients_wait(local);
            if follower.wish.is_none_or(|wish| wish.is_urgent != is_urgent) {
                let wish = follower.make_wish(local, self.flushed, is_urgent);
                local.outbox.push(Effect::WantTurn { to: follower.node, wish });
                self.followers[place].wish = Some(wish);
            }
        }
    }

    pub(super) fn on_turn(&mut self, local: &mut LocalReplica, to: NodeId, bytes: usize) {
        let Some(follower) = self.follower_mut(to) else { return };
        let Some(wish) = follower.wish.take() else { return };
        if let Some(snapshot) = &mut follower.snapshot {
            return snapshot.send_unsent(local, bytes);
        }
        // The last turn has room for the entries that were written while it was awaited. Otherwise there would always be another one.
        follower.turn_bytes = if bytes >= wish.bytes { bytes.saturating_mul(2) } else { bytes };
        self.replicate(local);
    }

    /// Asks a follower that has returned whether its log fits. Otherwise its first turn might be spent on entries that it can't use.
    pub(super) fn probe_before_turn(&self, local: &mut LocalReplica, to: NodeId) {
        let data = &local.data;
        let (committed, held_by_all) = (data.committed, data.held_by_all);
        let waits = |it: &&FollowerProgress| it.snapshot.is_none() && it.needs_turn_for_entries(committed);
        let follower = self.followers.iter().find(|follower| follower.node == to).filter(waits);
        if let Some(prev) = follower.and_then(|follower| data.log.id_at(follower.next.before())) {
            local.outbox.send(to, self.term, Body::Append { prev, entries: Vec::new(), committed, held_by_all });
        }
    }

    /// P59 (known cures): whether a replica waits for its turn on a line that moves. It would wait for any other primary too.
    pub(super) fn awaits_busy_line(&self, delays: &Delays) -> bool {
        self.followers.iter().any(|it| it.votes && it.only_waits_for_turn() && delays.grace(it.node) > 0)
    }
}
