//! Ends the transactions of a cluster that is not running, as its primaries would after a takeover.

use super::durable_records::{DecisionRecord, PreparedRecord};
use crate::wal_record::MalformedRecord;
use types::{Change, PartitionId, Record};

/// P26 (the decision), P27 (abandoned transactions): what a participant writes for a record of kind `Prepared`. `decision` is
/// the record of the same name at the home. Without one, the transaction has never happened.
pub(crate) fn settled_changes(
    participant: PartitionId,
    prepared: &Record,
    decision: Option<&Record>,
) -> Result<Vec<Change>, MalformedRecord> {
    let decision = decision.map(|decision| DecisionRecord::decode(decision.value.clone())).transpose()?;
    // A late message may have prepared the attempt a second time.
    let Some(decision) = decision.filter(|it| it.participants.contains(&(participant, prepared.seq))) else {
        return Ok(Vec::new());
    };
    Ok(PreparedRecord::decode(prepared.value.clone())?.into_branch(decision.succeeded))
}
