//! P1 (committed state only): the engine gets only entries that are committed and in the replica's own log on disk.

use super::Site;
use super::committed_logs::CommittedLogs;
use super::site::Verdict;
use replcore::{Apply, Replica};

pub(super) fn check(committed_logs: &CommittedLogs, site: Site<'_>, replica: &Replica, apply: &Apply) -> Verdict {
    let through = apply.through;
    if through.seq > replica.meta().committed {
        return Err(format!("applies {through:?}, but has only committed {}", replica.meta().committed));
    }
    if committed_logs.get(site.partition, through.seq).is_none_or(|entry| entry.id != through) {
        return Err(format!("applies {through:?}, which is not committed"));
    }
    if !site.logs().durable.holds(through) {
        return Err(format!("applies {through:?}, which its own log does not have on disk"));
    }
    Ok(())
}
