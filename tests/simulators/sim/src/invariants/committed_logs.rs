//! All replicas commit the same entries in the same order.

use super::Site;
use types::{Entry, PartitionId, Seq, Term};

/// By partition, all entries that any replica has called committed.
#[derive(Debug)]
pub(super) struct CommittedLogs {
    /// Each with the term in which it was committed, which may be later than its own.
    entries: Vec<Vec<(Entry, Term)>>,
    /// By node and partition, how far the replica's log was compared.
    compared: Vec<Vec<Seq>>,
}

impl CommittedLogs {
    pub(super) fn new(nodes: usize, partitions: u32) -> CommittedLogs {
        CommittedLogs {
            entries: vec![Vec::new(); partitions as usize],
            compared: vec![vec![Seq(0); partitions as usize]; nodes],
        }
    }

    pub(super) fn get(&self, partition: PartitionId, seq: Seq) -> Option<&Entry> {
        self.committed_by(partition, seq, Term(u64::MAX))
    }

    /// The entry, if it was committed in this term or an earlier one.
    pub(super) fn committed_by(&self, partition: PartitionId, seq: Seq, term: Term) -> Option<&Entry> {
        let (entry, committed_in) = self.entries[partition.0 as usize].get(seq.0.checked_sub(1)? as usize)?;
        (*committed_in <= term).then_some(entry)
    }

    pub(super) fn end(&self, partition: PartitionId) -> Seq {
        Seq(self.entries[partition.0 as usize].len() as u64)
    }

    pub(super) fn count(&self) -> u64 {
        self.entries.iter().map(|entries| entries.len() as u64).sum()
    }

    /// The replica starts a new log.
    pub(super) fn begins_anew(&mut self, site: Site<'_>) {
        self.compared[site.node][site.partition.0 as usize] = Seq(0);
    }

    pub(super) fn crashed(&mut self, node: usize) {
        self.compared[node].fill(Seq(0));
    }

    /// Compares newly committed entries of this replica with those of the others. Stops at the first entry that no
    /// other replica has committed, and returns it; `None` at the end.
    pub(super) fn next(&mut self, site: Site<'_>, committed: Seq) -> Result<Option<Entry>, String> {
        let partition = site.partition.0 as usize;
        let compared = &mut self.compared[site.node][partition];
        let committed_logs = &mut self.entries[partition];
        let own = &site.logs().written;
        // Everything before the start came with a snapshot.
        let start = own.start().seq;
        if *compared < start {
            if committed_logs.len() < start.0 as usize {
                return Err(format!(
                    "has a snapshot up to {start}, but only {} entries are committed",
                    committed_logs.len()
                ));
            }
            *compared = start;
        }
        while *compared < committed {
            let seq = compared.next();
            let entry = own.get(seq).ok_or_else(|| format!("calls {seq} committed, but has not written it"))?;
            *compared = seq;
            match committed_logs.get(seq.0 as usize - 1) {
                Some((there, _)) if there == entry => {}
                Some((there, _)) => {
                    return Err(format!("calls {entry:?} committed; another replica committed {there:?}"));
                }
                None => {
                    // P16 (starting a term): older entries are committed together with one of the primary's term.
                    let committed_in = own.get(committed).unwrap_or(entry).id.term;
                    committed_logs.push((entry.clone(), committed_in));
                    return Ok(Some(entry.clone()));
                }
            }
        }
        Ok(None)
    }
}
