//! P74 (one request for each node): divides a read of a range among the shards whose partitions this node leads.

use crate::messaging::client_request::ClientRequest;
use crate::messaging::reply_to::{ReplyTo, Whole};
use crate::messaging::shard_read::ShardRead;
use crate::shard::worker::Shard;
use replcore::{Event, Gathering, RequestHandle};
use std::collections::BTreeMap;
use std::time::Duration;
use types::{ErrorCode, PartitionId, RangePurpose, RangeQuery, Seq};
use wire::requests::ClientOperation;

const TOO_MANY_READS: &str = "the node has too many scans and counts to read this one in time; try again later";

impl Shard {
    /// A client's request has arrived.
    pub(in crate::shard) fn receive(&mut self, reply_to: ReplyTo, request: ClientRequest) {
        let ClientOperation::ReadRange(read) = &request.operation else { return self.admit(reply_to, request, None) };
        let (view, own) = (&self.context.view, self.context.identity.node);
        let leads = |partition: PartitionId| view.configuration(partition).is_some_and(|it| it.primary() == Some(own));
        // The first partition stays in any case. If it has moved, it tells the client so.
        let led: Vec<_> = read.partitions.iter().filter(|(id, _)| *id == request.partition || leads(*id)).collect();
        let left = Duration::from_millis(request.deadline.0.saturating_sub(self.now.0));
        let load = self.context.scan_reader.load();
        let lane = if !read.query.is_for_page() || read.query.records_max == 0 {
            None
        } else if let Some(lane) = load.admit(&read.query, led.len(), left) {
            Some(lane)
        } else {
            return self.refuse(reply_to, request.partition, ErrorCode::Overloaded, Some(TOO_MANY_READS));
        };
        let gathering = Gathering::new(read.query.purpose, led.len());
        let whole = Whole::new(reply_to, gathering, &request.operation);
        let mut by_shard: BTreeMap<usize, Vec<_>> = BTreeMap::new();
        for &(partition, at) in led {
            by_shard.entry(self.context.shards.index_of(partition)).or_default().push((partition, at));
        }
        let deadline = request.deadline;
        let share = |partitions| ShardRead {
            whole: whole.clone(),
            query: read.query.clone(),
            partitions,
            lane,
            deadline,
            vouched: request.vouched.clone(),
        };
        let here = by_shard.remove(&self.context.index).map(share);
        for (index, partitions) in by_shard {
            let Some(refused) = self.context.shards.at(index).offer_read(share(partitions)) else { continue };
            for (partition, _) in refused.partitions {
                self.refuse(
                    ReplyTo::Part(refused.whole.clone(), partition, None),
                    partition,
                    ErrorCode::Overloaded,
                    None,
                );
            }
        }
        drop(whole);
        if let Some(here) = here {
            self.read_share(here);
        }
    }

    /// Gives an event to each replica that has snapshots or an index of names.
    pub(in crate::shard) fn tell_keepers(&mut self, event: &Event) {
        for slot in self.replicas.slots() {
            if self.replicas.get(slot).is_some_and(|hosted| hosted.replica.keeps_for_readers()) {
                self.step(slot, event.clone());
            }
        }
    }

    /// Ends an index of names, or a snapshot, if the memory for those is full.
    pub(in crate::shard) fn limit_memory_for_readers(&mut self) {
        if let Some(slot) = self.memory.names_to_drop(&self.replicas) {
            self.step(slot, Event::DropNames);
        }
        if let Some(id) = self.memory.snapshot_to_end(&self.replicas) {
            tracing::warn!(
                "a snapshot has ended, because its old values took too much memory; if this happens often, give the node more with --memory"
            );
            self.tell_keepers(&Event::EndSnapshot { id });
        }
    }

    /// The event for one partition. `at` is in the numbers of clients.
    pub(super) fn read_of_range(&mut self, handle: RequestHandle, query: RangeQuery, at: Seq) -> Event {
        if query.purpose == RangePurpose::Count {
            self.expiry.pace.count_reads_page(self.now);
        }
        Event::read_range(handle, query, self.context.session_state.version_offset().take_position(at))
    }
}
