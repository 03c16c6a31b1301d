//! P103 (early answers), at the primary: what it says through a distant follower before the commit, and how later reads wait for that.
//!
//! [`crate::early_answers`] has the picture.

use super::Primary;
use super::read_queue::ReadKind;
use crate::answer::Answer;
use crate::effect::RequestHandle;
use crate::local_replica::LocalReplica;
use crate::message::{Body, Early};
use crate::state::State;
use bytes::Bytes;
use types::{KeyRange, ListedRange, NodeId, ProtocolLevel, RangeQuery, Record, RecordKey, RecordKind, Seq};

/// A longer value isn't worth sending twice.
const EARLY_VALUE_BYTES_MAX: usize = 16 << 10;

impl Primary {
    pub(crate) fn answered_early(&self) -> Seq {
        self.early.through
    }

    /// Sends the answers and votes that only wait for entries which have just reached this node's disk.
    pub(super) fn answer_early(&mut self, local: &mut LocalReplica, state: &dyn State) {
        let durable = local.outbox.durable();
        let examined = std::mem::replace(&mut self.early.examined, durable);
        if durable <= examined.max(local.data.committed) {
            return;
        }
        let new = self.writes.range(self.writes.partition_point(|write| write.seq <= examined)..);
        let forwarded = new.take_while(|write| write.seq <= durable).filter_map(|write| {
            let forwarder = state.forwarder(write.handle)?;
            let answer = write.outcome.clone().into_answer(self.majority(), self.term);
            Some((forwarder.node, write.seq, Early::Answer(forwarder.ticket, answer)))
        });
        for (follower, seq, content) in forwarded.collect::<Vec<_>>() {
            self.send_early(local, follower, seq, content);
        }
        self.vote_early(local, state, examined.next()..=durable);
    }

    /// Whether this follower's vote completes a majority.
    pub(super) fn may_answer_through(&self, local: &LocalReplica, follower: NodeId) -> bool {
        let votes = self.followers.iter().any(|it| it.node == follower && it.votes);
        local.level >= ProtocolLevel::V0_8 && self.is_serving && votes && self.majority() == 2
    }

    /// The entry must be on this node's disk.
    pub(super) fn send_early(&mut self, local: &mut LocalReplica, follower: NodeId, seq: Seq, content: Early) {
        if self.may_answer_through(local, follower) {
            self.early.through = self.early.through.max(seq);
            local.outbox.send(follower, self.term, Body::Early { seq, content: Box::new(content) });
        }
    }

    /// A vouched read of a key that was written early need not wait for the commit: its follower can confirm the value too.
    pub(super) fn read_early(
        &mut self,
        local: &mut LocalReplica,
        state: &dyn State,
        handle: RequestHandle,
        key: &Bytes,
    ) {
        let Some(forwarder) = state.forwarder(handle) else { return };
        let version = local.data.overlay.newest_at(&RecordKey::user(key.clone()), self.happened_through());
        let answered_early = local.data.committed.next()..=self.early.through;
        let Some(version) = version.filter(|version| answered_early.contains(&version.seq)) else { return };
        let must_wait = self.transactions.locks.hides(key) || self.key_expiry.may_be_over(&local.data, state, key);
        if must_wait || version.value.as_ref().is_some_and(|value| value.len() > EARLY_VALUE_BYTES_MAX) {
            return;
        }
        let seq = version.seq;
        let answer = version.value.clone().map_or(Answer::NotFound, |value| Answer::Found(Record { seq, value }));
        self.send_early(local, forwarder.node, seq, Early::Answer(forwarder.ticket, answer));
    }

    // ------------------------------------------------------------------------------------------ later reads

    /// The entries up to here count for each new read, committed or not. P86 (exact fences): so do those before a check.
    pub(crate) fn happened_through(&self) -> Seq {
        self.early.through.max(self.transactions.asked_after)
    }

    /// The entry whose commit a read that arrives now has to wait for. It may be committed already.
    pub(super) fn awaited_by(&self, local: &LocalReplica, read: &ReadKind) -> Seq {
        match read {
            ReadKind::Page(query) => self.awaited_by_query(local, query),
            ReadKind::Check(listed, _) => self.awaited_by_range(local, &listed.range),
            // An opening waits for all entries that change its range anyway. The other kinds say what they wait for.
            _ => read.keys().iter().map(|key| self.awaited_by_key(local, key)).max().unwrap_or_default(),
        }
    }

    pub(super) fn awaited_by_key(&self, local: &LocalReplica, key: &Bytes) -> Seq {
        let through = self.happened_through();
        if through <= local.data.committed {
            return Seq(0);
        }
        let version = |kind| local.data.overlay.newest_at(&RecordKey { kind, name: key.clone() }, through);
        [RecordKind::User, RecordKind::Expiry]
            .into_iter()
            .filter_map(version)
            .map(|it| it.seq)
            .max()
            .unwrap_or_default()
    }

    pub(super) fn awaited_by_query(&self, local: &LocalReplica, query: &RangeQuery) -> Seq {
        match query.records_max {
            // P102 (drafts): it shows the end of the log.
            _ if query.is_draft => Seq(0),
            // A position must not be before any acknowledged write, because watches and backups begin there.
            0 if query.is_for_page() => self.happened_through(),
            _ => self.awaited_by_range(local, &query.range),
        }
    }

    fn awaited_by_range(&self, local: &LocalReplica, range: &KeyRange) -> Seq {
        let (committed, through) = (local.data.committed, self.happened_through());
        let is_changed = || local.data.first_change(&[ListedRange::new(range.clone(), committed)], through).is_some();
        if through > committed && is_changed() { through } else { Seq(0) }
    }
}
