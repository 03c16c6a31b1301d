//! P100 (glances): answers a shard's share in a read of a range from memory, and passes on the partitions that can't be.

use super::state::HeldRead;
use crate::messaging::reports::request_counts::Answered;
use crate::messaging::shard_read::ShardRead;
use crate::shard::partition_state::PartitionState;
use crate::shard::worker::Shard;
use replcore::{Glances, NodeRounds, PromiseCount};
use types::{NodeId, PartitionId, RangePurpose, Seq, Term};
use wire::ranges::RangeRead;
use wire::requests::ClientOperation;

/// More reads take the usual way, whose memory is bounded.
const HELD_MAX: usize = 256;
/// After this time, the replicas ask for themselves, and so find out whether they are stuck.
const HELD_MS_MAX: u64 = 500;
/// A burst counts about so many keys at most, because writes wait meanwhile. Further counts go to the thread that reads pages.
const COUNTED_MAX: u64 = 1 << 18;

impl Shard {
    pub(in crate::shard) fn read_share(&mut self, read: ShardRead) {
        let is_usual = self.requests.is_stopping() || self.now >= read.deadline || self.disk.is_lost();
        if is_usual || self.requests.held.len() >= HELD_MAX {
            return self.read_one_by_one(&read, &read.partitions);
        }
        let operation = RangeRead { query: read.query.clone(), partitions: Vec::new() };
        let operation = ClientOperation::ReadRange(Box::new(operation));
        let (mut glances, mut others) = (Glances::new(read.query.clone()), Vec::new());
        for &(partition, at) in &read.partitions {
            let has_time = read.query.purpose != RangePurpose::Count || self.output.counted < COUNTED_MAX;
            if has_time && self.glance(&mut glances, partition, at, read.vouched_term(partition)).is_some() {
                let (traffic, partitions) = (&self.context.traffic, self.context.view.partition_count);
                traffic.count(self.context.index, self.now, partition, &operation, partitions);
            } else {
                others.push((partition, at));
            }
        }
        self.read_one_by_one(&read, &others);
        let arrived = Answered::begin(&operation, read.partitions[0].0);
        let until = read.deadline.min(self.now.after_ms(HELD_MS_MAX));
        self.settle_glances(HeldRead { read, glances, arrived, until }, &[]);
    }

    fn glance(&mut self, glances: &mut Glances, partition: PartitionId, at: Seq, vouched: Option<Term>) -> Option<()> {
        let slot = self.slot_of(partition);
        let replica = &mut self.replicas.get_mut(slot)?.replica;
        // A glance asks it only about timers.
        let timers = self.expiry.timers.of(slot, &self.context.clock);
        let state = PartitionState::new(self.context.engine.as_ref(), partition, &self.requests.pending, timers);
        let at = self.context.session_state.version_offset().take_position(at);
        self.output.counted += glances.take(replica, &state, at, vouched, self.peers.rounds_mut())?;
        Some(())
    }

    fn read_one_by_one(&mut self, read: &ShardRead, partitions: &[(PartitionId, Seq)]) {
        for partition in partitions {
            let (reply_to, request) = read.part(*partition, self.context.scan_reader.load());
            self.admit(reply_to, request, None);
        }
    }

    /// Passes on what is confirmed or `doubtful`, and holds the rest.
    fn settle_glances(&mut self, mut held: HeldRead, doubtful: &[PartitionId]) {
        let again: Vec<_> = held.read.partitions.iter().filter(|(id, _)| doubtful.contains(id)).copied().collect();
        self.read_one_by_one(&held.read, &again);
        let mut parts = held.glances.take_confirmed();
        if !parts.is_empty() {
            let offset = self.context.session_state.version_offset();
            parts
                .iter_mut()
                .filter(|part| !part.has_changed)
                .for_each(|part| part.page.at = offset.shown(part.page.at));
            let whole = held.read.whole.lock().add_glances(self.context.identity.node, parts);
            if let Some((reply_to, response)) = whole {
                self.output.answered.push(held.arrived);
                self.output.answer(reply_to, response);
            }
        }
        if !held.glances.is_empty() {
            self.requests.held.push(held);
        }
    }

    fn revisit_glances(&mut self, mut doubtful: impl FnMut(&mut HeldRead, &NodeRounds) -> Vec<PartitionId>) {
        for mut held in std::mem::take(&mut self.requests.held) {
            let doubtful = doubtful(&mut held, self.peers.rounds_mut());
            self.settle_glances(held, &doubtful);
        }
    }

    pub(in crate::shard) fn confirm_glances(&mut self, from: NodeId, round: u64, promises: PromiseCount) {
        self.revisit_glances(|held, rounds| held.glances.on_counted(from, round, promises, rounds));
    }

    /// Gives up the glances that have waited too long, or `all`.
    pub(in crate::shard) fn give_up_glances(&mut self, all: bool) {
        let now = self.now;
        self.revisit_glances(|held, _| if all || now >= held.until { held.glances.give_up() } else { Vec::new() });
    }
}
