//! One shard's share in a read of a range.

use crate::basics::clock::Moment;
use crate::messaging::client_request::{ClientRequest, Vouched};
use crate::messaging::read_load::{Lane, ReadLoad};
use crate::messaging::reply_to::{ReplyTo, Whole};
use parking_lot::Mutex;
use std::sync::Arc;
use types::{PartitionId, RangeQuery, Seq, Term};
use wire::ranges::RangeRead;
use wire::requests::ClientOperation;

#[derive(Debug)]
pub(crate) struct ShardRead {
    pub(crate) whole: Arc<Mutex<Whole>>,
    pub(crate) query: RangeQuery,
    /// As [`RangeRead::partitions`].
    pub(crate) partitions: Vec<(PartitionId, Seq)>,
    /// `None` if it reads no record.
    pub(crate) lane: Option<Lane>,
    pub(crate) deadline: Moment,
    pub(crate) vouched: Option<Vouched>,
}

impl ShardRead {
    /// The request for one partition that can't answer at a glance.
    pub(crate) fn part(&self, (partition, at): (PartitionId, Seq), load: &ReadLoad) -> (ReplyTo, ClientRequest) {
        let read = RangeRead { query: self.query.clone(), partitions: vec![(partition, at)] };
        let reply_to = ReplyTo::Part(self.whole.clone(), partition, self.lane.map(|lane| load.take_place(lane)));
        let request = ClientRequest::new(partition, ClientOperation::ReadRange(Box::new(read)), self.deadline);
        (reply_to, ClientRequest { vouched: self.vouched_term(partition).map(Vouched::Term), ..request })
    }

    pub(crate) fn vouched_term(&self, partition: PartitionId) -> Option<Term> {
        self.vouched.as_ref()?.term_of(partition)
    }
}
