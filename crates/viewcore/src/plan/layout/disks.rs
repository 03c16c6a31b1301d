//! P66 (room): how many replicas fit on each node.

use super::problem::Problem;

/// This part of a node's space stays free for growth, unless a partition can't do without it.
const HEADROOM_DIVISOR: u64 = 5;

/// The disks of all nodes, indexed by place.
#[derive(Clone, Debug)]
pub(super) struct Disks {
    disks: Vec<Disk>,
    /// The average size of a replica; at least 1.
    average_bytes: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Disk {
    held: u32,
    /// The node's whole space: that of its replicas, its free space, and the space of deleted data.
    space_bytes: u64,
    room_bytes: Option<u64>,
    headroom_bytes: u64,
}

/// How a replica would fit on a node, from the best case to the worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Fit {
    Well,
    /// It takes some of the headroom.
    Barely,
    /// The disk would be nearly full.
    Not,
}

impl Disks {
    pub(super) fn of(problem: &Problem) -> Disks {
        let mut disks = vec![Disk::default(); problem.sites.len()];
        for (members, bytes) in problem.members.iter().zip(&problem.bytes) {
            for place in members {
                disks[*place].held += 1;
                disks[*place].space_bytes = disks[*place].space_bytes.saturating_add(*bytes);
            }
        }
        for (disk, site) in disks.iter_mut().zip(&problem.sites) {
            disk.room_bytes = site.room_bytes;
            disk.space_bytes =
                disk.space_bytes.saturating_add(site.room_bytes.unwrap_or(0)).saturating_add(site.reusable_bytes);
            disk.headroom_bytes = site.room_bytes.map_or(0, |_| disk.space_bytes / HEADROOM_DIVISOR);
        }
        let total_bytes = problem.bytes.iter().copied().fold(0, u64::saturating_add);
        Disks { disks, average_bytes: total_bytes.div_ceil(problem.bytes.len().max(1) as u64).max(1) }
    }

    /// The number of the node's replicas.
    pub(super) fn held(&self, place: usize) -> u32 {
        self.disks[place].held
    }

    pub(super) fn headroom_bytes(&self, place: usize) -> u64 {
        self.disks[place].headroom_bytes
    }

    /// How many replicas of average size the node could hold besides its headroom. Moves don't change that.
    pub(super) fn capacity(&self, place: usize) -> u32 {
        let Disk { space_bytes, room_bytes, headroom_bytes, .. } = self.disks[place];
        room_bytes.map_or(u32::MAX, |_| self.replicas(space_bytes - headroom_bytes))
    }

    /// The most replicas that a plan gives the node. That is never fewer than the node holds: free space changes all the time, and replicas
    /// must not move back and forth with it.
    pub(super) fn limit(&self, place: usize) -> u32 {
        self.capacity(place).max(self.held(place))
    }

    pub(super) fn is_full(&self, place: usize) -> bool {
        self.fit(place, self.average_bytes) != Fit::Well
    }

    pub(super) fn fit(&self, place: usize, bytes: u64) -> Fit {
        let Disk { room_bytes, headroom_bytes, .. } = self.disks[place];
        match room_bytes.map(|room| room.saturating_sub(bytes)) {
            Some(0) => Fit::Not,
            Some(left) if left <= headroom_bytes => Fit::Barely,
            _ => Fit::Well,
        }
    }

    /// Accounts for a planned step. The node that the replica leaves gains no free space yet, because it deletes its data last.
    pub(super) fn note_move(&mut self, bytes: u64, joins: Option<usize>, leaves: Option<usize>) {
        if let Some(disk) = joins.map(|place| &mut self.disks[place]) {
            disk.held += 1;
            disk.room_bytes = disk.room_bytes.map(|room| room.saturating_sub(bytes));
        }
        if let Some(place) = leaves {
            self.disks[place].held -= 1;
        }
    }

    fn replicas(&self, bytes: u64) -> u32 {
        (bytes / self.average_bytes).try_into().unwrap_or(u32::MAX)
    }
}
