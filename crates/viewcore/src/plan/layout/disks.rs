//! P66 (room): what fits on each node.
//!
//! A node's *space* is that of its replicas plus its room. A fifth of it is *headroom*, which stays free for new values.

use super::problem::{Life, Problem};
use std::cmp::Reverse;

const HEADROOM: f64 = 0.2;

/// The disks of all nodes, indexed by place.
#[derive(Clone, Debug)]
pub(super) struct Disks {
    disks: Vec<Disk>,
    /// The part of its space that the median node would have free with one more replica, but at most [`HEADROOM`].
    usual_headroom: f64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Disk {
    held: u32,
    capacity: u32,
    space_bytes: u64,
    /// `None` if it is unknown. Then everything fits.
    room_bytes: Option<u64>,
    /// What the node will delete after the steps chosen so far. It can't be used before that.
    leaving_bytes: u64,
    is_low: bool,
}

/// How far a step may fill a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fill {
    /// The headroom stays free.
    Well,
    /// P81 (repairs leave room): three quarters of the usual headroom stay free.
    ForRepair,
    /// Half of the usual headroom stays free.
    ForZones,
    /// Until the disk is nearly full.
    Brim,
}

impl Disks {
    pub(super) fn of(problem: &Problem) -> Disks {
        let mut sizes = vec![Vec::new(); problem.sites.len()];
        for (members, bytes) in problem.members.iter().zip(&problem.bytes) {
            members.iter().for_each(|place| sizes[*place].push(*bytes));
        }
        let disks = problem.sites.iter().zip(&sizes).map(|(site, sizes)| Disk {
            held: sizes.len() as u32,
            space_bytes: sizes.iter().copied().fold(site.room_bytes.unwrap_or(0), u64::saturating_add),
            room_bytes: site.room_bytes,
            is_low: site.is_low,
            ..Disk::default()
        });
        let mut disks = Disks { disks: disks.collect(), usual_headroom: HEADROOM };
        let in_use =
            (0..sizes.len()).filter(|place| problem.sites[*place].life == Life::Alive && disks.held(*place) > 0);
        let with_one_more =
            |place: usize| disks.free_part(place) - (1.0 - disks.free_part(place)) / f64::from(disks.held(place));
        let mut free = Vec::from_iter(in_use.map(with_one_more));
        free.sort_by(f64::total_cmp);
        disks.usual_headroom = free.get(free.len() / 2).map_or(HEADROOM, |median| median.clamp(0.0, HEADROOM));
        disks.count_capacities(problem, sizes);
        disks
    }

    /// `sizes` are those of each node's replicas. A node with room can take more replicas of the average size of those that fit.
    /// A node that uses its headroom has to give up its largest replicas, first those that fit elsewhere.
    fn count_capacities(&mut self, problem: &Problem, sizes: Vec<Vec<u64>>) {
        let mut all = problem.bytes.clone();
        all.sort_unstable();
        let sums =
            Vec::from_iter(all.iter().scan(0.0, |sum, bytes| Some(*sum + *bytes as f64).inspect(|it| *sum = *it)));
        let receivers = (0..sizes.len()).filter(|place| problem.sites[*place].receives());
        let movable_bytes = receivers.map(|place| self.spare_bytes(place, Fill::Well)).max().unwrap_or(0);
        for (place, mut sizes) in sizes.into_iter().enumerate() {
            let (spare_bytes, Disk { held, room_bytes, .. }) = (self.spare_bytes(place, Fill::Well), self.disks[place]);
            let fitting = all.partition_point(|bytes| *bytes < spare_bytes);
            self.disks[place].capacity = if fitting > 0 {
                held.saturating_add((spare_bytes as f64 * fitting as f64 / sums[fitting - 1]) as u32)
            } else {
                sizes.sort_unstable_by_key(|bytes| (*bytes >= movable_bytes, Reverse(*bytes)));
                let mut excess = room_bytes.map_or(0, |room| self.kept_bytes(place, Fill::Well).saturating_sub(room));
                let goes = |bytes: &&u64| {
                    let is_over = excess > 0;
                    excess = excess.saturating_sub(**bytes);
                    is_over
                };
                sizes.iter().skip_while(goes).count() as u32
            };
        }
    }

    /// The number of the node's replicas.
    pub(super) fn held(&self, place: usize) -> u32 {
        self.disks[place].held
    }

    /// The node's space, or 0 if that is unknown or the node takes no new values.
    pub(super) fn known_space_bytes(&self, place: usize) -> u64 {
        let Disk { space_bytes, room_bytes, is_low, .. } = self.disks[place];
        if room_bytes.is_some() && !is_low { space_bytes } else { 0 }
    }

    /// How many replicas the node could hold besides its headroom.
    pub(super) fn capacity(&self, place: usize) -> u32 {
        self.disks[place].capacity
    }

    /// The most replicas that a plan gives the node. That is never fewer than the node holds: free space changes all the time, and replicas
    /// must not move back and forth with it.
    pub(super) fn limit(&self, place: usize) -> u32 {
        self.capacity(place).max(self.held(place))
    }

    /// The room that a step must leave on the node.
    pub(super) fn kept_bytes(&self, place: usize, fill: Fill) -> u64 {
        let part = match fill {
            Fill::Well => HEADROOM,
            Fill::ForRepair => self.usual_headroom * 0.75,
            Fill::ForZones => self.usual_headroom * 0.5,
            Fill::Brim => 0.0,
        };
        (self.disks[place].space_bytes as f64 * part) as u64
    }

    /// The node's room beyond what must stay free.
    pub(super) fn spare_bytes(&self, place: usize, fill: Fill) -> u64 {
        match self.disks[place] {
            Disk { is_low: true, .. } => 0,
            Disk { room_bytes, .. } => {
                room_bytes.map_or(u64::MAX, |room| room.saturating_sub(self.kept_bytes(place, fill)))
            }
        }
    }

    pub(super) fn fits(&self, place: usize, bytes: u64, fill: Fill) -> bool {
        bytes < self.spare_bytes(place, fill)
    }

    /// The part of its space by which the node will be beyond four fifths. It is negative if the headroom will be free.
    pub(super) fn excess(&self, place: usize) -> f64 {
        HEADROOM - self.free_part(place)
    }

    fn free_part(&self, place: usize) -> f64 {
        let Disk { space_bytes, room_bytes, leaving_bytes, .. } = self.disks[place];
        room_bytes.map_or(1.0, |room| room.saturating_add(leaving_bytes) as f64 / space_bytes.max(1) as f64)
    }

    /// Accounts for a planned step.
    pub(super) fn note_move(&mut self, bytes: u64, joins: Option<usize>, leaves: Option<usize>) {
        if let Some(disk) = joins.map(|place| &mut self.disks[place]) {
            disk.held += 1;
            disk.room_bytes = disk.room_bytes.map(|room| room.saturating_sub(bytes));
        }
        if let Some(disk) = leaves.map(|place| &mut self.disks[place]) {
            disk.held -= 1;
            disk.leaving_bytes = disk.leaving_bytes.saturating_add(bytes);
        }
    }
}

/// The room that new nodes need for replicas of this size.
pub(super) fn with_headroom(bytes: u64) -> u64 {
    (bytes as f64 / (1.0 - HEADROOM)).ceil() as u64
}
