//! P7 (log matching): no replica replaces a committed entry in its log, whether it knows that the entry is committed or
//! not.
//!
//! There is one exception: a replica that has not promised the term in which the entry was committed. Its copy did not count
//! for the majority, and a late message from the primary of an earlier term may still replace it.

use super::Site;
use super::committed_logs::CommittedLogs;
use super::site::Verdict;
use replcore::PersistRecord;
use types::Seq;

pub(super) fn check(committed_logs: &CommittedLogs, site: Site<'_>, record: &PersistRecord) -> Verdict {
    let PersistRecord::Append { entries, .. } = record else { return Ok(()) };
    let Some(first) = entries.first() else { return Err("writes an append without entries".into()) };
    let own = &site.logs().written;
    let last = own.last();
    if first.id.seq.0 > last.seq.0 + 1 {
        return Err(format!("writes {:?} after {last:?}, which leaves a gap", first.id));
    }
    for seq in first.id.seq.0..=last.seq.0 {
        let committed = committed_logs.committed_by(site.partition, Seq(seq), own.promised);
        let (Some(there), Some(committed)) = (own.get(Seq(seq)), committed) else {
            continue;
        };
        let replacement = entries.get((seq - first.id.seq.0) as usize);
        if there == committed && replacement != Some(there) {
            return Err(format!("replaces the committed entry {there:?} with {replacement:?}"));
        }
    }
    Ok(())
}
