//! How many requests fit into a batch.

use wire::transactions::step_bytes;
use wire::v1;

/// The size of a batch. A larger request travels alone.
const BATCH_BYTES: usize = 1 << 20;
/// An upper estimate of what a request needs on the wire in addition to its key and value.
const REQUEST_OVERHEAD_BYTES: usize = 64;

/// How many of these requests leave together.
pub(super) fn batch_length(waiting: &[v1::Request]) -> usize {
    let mut bytes = 0;
    let fits = waiting.iter().take_while(|request| {
        let before = bytes;
        bytes += request_bytes(request);
        before == 0 || bytes <= BATCH_BYTES
    });
    fits.count()
}

fn request_bytes(request: &v1::Request) -> usize {
    use v1::request::Operation;
    let compared = |condition: &Option<v1::Condition>| match condition.as_ref().and_then(|c| c.condition.as_ref()) {
        Some(v1::condition::Condition::Value(value)) => value.len(),
        _ => 0,
    };
    let transact_bytes = |transact: &v1::Transact| {
        let condition = |one: &v1::KeyCondition| one.key.len() + compared(&one.condition) + 8;
        let steps = transact.then.iter().chain(&transact.otherwise).map(|step| step_bytes(step) + 4).sum::<usize>();
        steps + transact.conditions.iter().map(condition).sum::<usize>()
    };
    let range_bytes = |range: &v1::KeyRange| range.prefix.len() + range.start.len() + range.end().len() + 24;
    REQUEST_OVERHEAD_BYTES
        + match &request.operation {
            None => 0,
            Some(Operation::Get(get)) => get.key.len(),
            Some(Operation::Collect(collect)) => collect.keys.iter().map(|key| key.len() + 4).sum(),
            Some(Operation::Transact(transact) | Operation::TransactAllOrNothing(transact)) => transact_bytes(transact),
            Some(Operation::TransactWithRanges(v1::TransactWithRanges { transact, ranges })) => {
                let ranges = ranges.iter().flat_map(|listed| &listed.range).map(range_bytes);
                ranges.chain(transact.iter().map(transact_bytes)).sum()
            }
            Some(Operation::ReadRange(read)) => read.range.as_ref().map_or(0, range_bytes) + 16 * read.partitions.len(),
            Some(Operation::Scan(scan)) => scan.prefix.len() + scan.after.len(),
            Some(Operation::Put(put)) => put.key.len() + put.value.len() + compared(&put.condition),
            Some(Operation::Delete(delete)) => delete.key.len() + compared(&delete.condition),
        }
}
