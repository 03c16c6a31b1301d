//! P32 (stale copies): the mark that goes with a message gives away every copy that lacks what the message confirms. It never
//! condemns the node's real disk, whatever a crash has cost it.

use super::Site;
use super::site::Verdict;
use crate::disk::Disk;
use replcore::{Body, Message, Starts};
use types::{Incarnation, LogMark, PartitionId, Seq, Term};

/// What is known about the disk of one machine.
#[derive(Clone, Debug, Default)]
pub(super) struct Copies {
    starts: Starts,
    /// The newest mark that the node has sent.
    confirmed: Option<LogMark>,
    copy: Option<DiskCopy>,
}

#[derive(Clone, Debug)]
struct DiskCopy {
    /// As they are after the copy has been started several times, and has written other records.
    starts: Starts,
    /// By partition: its promise, and the end of its log.
    logs: Vec<(Term, Seq)>,
}

impl Copies {
    pub(super) fn started(&mut self, disk: &Disk) -> Verdict {
        if disk.id.is_none() {
            *self = Copies::default();
        }
        self.starts.begin(LogMark { start: Incarnation(disk.starts), position: disk.synced() });
        match self.confirmed.filter(|confirmed| self.starts.lacks(*confirmed, disk.synced())) {
            Some(confirmed) => Err(format!("the real disk is refused for {confirmed:?}")),
            None => Ok(()),
        }
    }

    pub(super) fn copied(&mut self, disk: &Disk, partitions: u32) {
        let mut starts = self.starts.clone();
        starts.begin(LogMark { start: Incarnation(disk.starts + 1_000), position: disk.synced() });
        starts.begin(LogMark { start: Incarnation(disk.starts + 1_001), position: u64::MAX });
        let logs = (0..partitions).map(|partition| &disk.logs(PartitionId(partition)).durable);
        self.copy = Some(DiskCopy { starts, logs: logs.map(|log| (log.promised, log.last().seq)).collect() });
    }

    pub(super) fn sending(&mut self, site: Site<'_>, message: &Message) -> Verdict {
        let mark = LogMark { start: Incarnation(site.start), position: site.disks[site.node].synced() };
        self.confirmed = Some(mark);
        let Some(DiskCopy { starts, logs }) = &self.copy else { return Ok(()) };
        let (promised, last) = logs[site.partition.0 as usize];
        let is_lacking = match message.body {
            Body::Appended { seq } | Body::Early { seq, .. } => message.term > promised || seq > last,
            Body::Sealed { .. } => message.term > promised,
            _ => false,
        };
        if is_lacking && !starts.lacks(mark, u64::MAX) {
            return Err(format!("a copy with {promised} and {last} is accepted after {message:?}"));
        }
        Ok(())
    }
}
