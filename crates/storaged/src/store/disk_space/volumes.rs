//! P63 (honest repairs): the volumes that a node writes to. The log, the store and the store's folders may each have their own.
//!
//! New values need space on all of them. A copy of the store needs space only where it is written.

use super::contents;
use super::thresholds::{self, Room};
use crate::basics::config::Config;
use crate::basics::error::Error;
use daemon::VolumeSpace;
use engine::{Statistics, StoreVolumes};
use std::path::PathBuf;

/// Where the node writes, and how much it keeps free there.
#[derive(Clone, Debug)]
pub(crate) struct Layout {
    /// In the order of [`Volumes::all`].
    pub(crate) folders: [PathBuf; 5],
    reserve_bytes: Option<u64>,
    segment_bytes: u64,
    unapplied_bytes_max: u64,
}

/// The last measurement for each folder. Usually, all are on one volume.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Volumes {
    pub(crate) data_dir: Volume,
    pub(crate) log: Volume,
    pub(crate) state: Volume,
    pub(crate) tree: Volume,
    pub(crate) long_values: Volume,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Volume {
    pub(crate) folder: PathBuf,
    pub(crate) device: u64,
    pub(crate) free_bytes: u64,
    pub(crate) reserve_bytes: u64,
    /// The level of free space, without counting space that the store can reuse.
    pub(crate) room: Room,
}

impl Layout {
    /// The log and the store must be open.
    pub(crate) fn new(config: &Config) -> Layout {
        let data_dir = &config.data_dir;
        let folder = |name| Some(data_dir.join(name)).filter(|path| path.exists()).unwrap_or_else(|| data_dir.clone());
        let StoreVolumes { tree, long_values } = StoreVolumes::of(&folder("state"));
        Layout {
            folders: [data_dir.clone(), folder("wal"), folder("state"), tree, long_values],
            reserve_bytes: config.disk_reserve_bytes,
            segment_bytes: config.segment_bytes,
            unapplied_bytes_max: config.unapplied_bytes_max,
        }
    }

    /// Measures all volumes. Blocks, which may take long on a network file system.
    ///
    /// # Errors
    /// [`Error::System`] if a volume can't be measured.
    pub(crate) fn measure(&self, before: &Volumes) -> Result<Volumes, Error> {
        let measure = |index: usize| {
            let folder = self.folders[index].clone();
            let VolumeSpace { device, free_bytes, disk_bytes } = VolumeSpace::of(&folder).map_err(|error| {
                Error::System { action: "measure the free space", reason: format!("{}: {error}", folder.display()) }
            })?;
            let default =
                || thresholds::default_reserve_bytes(disk_bytes, self.segment_bytes, self.unapplied_bytes_max);
            let reserve_bytes = self.reserve_bytes.unwrap_or_else(default);
            let room = thresholds::room(before.all()[index].room, free_bytes, reserve_bytes);
            Ok::<_, Error>(Volume { folder, device, free_bytes, reserve_bytes, room })
        };
        Ok(Volumes {
            data_dir: measure(0)?,
            log: measure(1)?,
            state: measure(2)?,
            tree: measure(3)?,
            long_values: measure(4)?,
        })
    }
}

impl Volume {
    /// How much can be written before `room` gets worse.
    pub(crate) fn spare_bytes(&self) -> u64 {
        thresholds::spare_bytes(self.room, self.free_bytes, self.reserve_bytes)
    }

    pub(crate) fn bytes_beyond_reserve(&self) -> u64 {
        self.free_bytes.saturating_sub(self.reserve_bytes)
    }

    /// One line for the operator.
    pub(crate) fn no_room_for_copy(&self) -> String {
        format!("the disk with {} has no room for a copy of the store besides its reserve", self.folder.display())
    }
}

impl Volumes {
    pub(crate) fn all(&self) -> [&Volume; 5] {
        [&self.data_dir, &self.log, &self.state, &self.tree, &self.long_values]
    }

    /// The volumes to which a copy of the store is written.
    pub(crate) fn of_store(&self) -> [&Volume; 2] {
        [&self.tree, &self.long_values]
    }

    /// P66 (room): the bytes by which the store can grow. It is unknown how new values will divide between two volumes, so both count.
    pub(crate) fn room_for_replicas(&self) -> u64 {
        let is_shared = self.tree.device == self.long_values.device;
        self.tree.bytes_beyond_reserve() + if is_shared { 0 } else { self.long_values.bytes_beyond_reserve() }
    }

    /// Checks that a copy of the store fits. The error names the volume, and says what to do. `usable` returns how many bytes
    /// of a volume the copy may take.
    pub(crate) fn check_copy(&self, store: &Statistics, usable: fn(&Volume) -> u64) -> Result<(), String> {
        let (tree_bytes, long_bytes) = (contents::tree_bytes(store), store.long_value_bytes);
        let is_shared = self.tree.device == self.long_values.device;
        let needs = if is_shared { [tree_bytes + long_bytes, 0] } else { [tree_bytes, long_bytes] };
        match self.of_store().into_iter().zip(needs).find(|(volume, needed)| *needed > usable(volume)) {
            Some((volume, needed)) => {
                let missing_mib = (needed - usable(volume)).div_ceil(1 << 20);
                Err(format!("{}; free {missing_mib} MiB there", volume.no_room_for_copy()))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::{Keyspace, KeyspaceStatistics};
    use types::{Generation, PartitionId};

    /// P63 (honest repairs). Guards against a copy that is refused because of the log's volume, and against one that fills the
    /// volume of the long values.
    #[test]
    fn a_copy_needs_room_only_where_it_is_written() {
        let keyspace = Keyspace { partition: PartitionId(0), generation: Generation(1) };
        let store = Statistics {
            keyspaces: [(keyspace, KeyspaceStatistics { user_records: 0, user_bytes: 120 << 20 })].into(),
            disk_bytes: 500 << 20,
            long_value_bytes: 100 << 20,
            ..Statistics::default()
        };
        let volume = |name: &str, device, mib: u64| Volume {
            folder: name.into(),
            device,
            free_bytes: mib << 20,
            ..Volume::default()
        };
        let problem = |tree, long_values| {
            let volumes = Volumes { tree, long_values, log: volume("wal", 9, 1), ..Volumes::default() };
            volumes.check_copy(&store, Volume::spare_bytes).err().unwrap_or_default()
        };
        assert_eq!(problem(volume("state", 1, 130), volume("state", 1, 130)), "");
        assert!(problem(volume("state", 1, 110), volume("state", 1, 110)).ends_with("free 20 MiB there"));
        assert_eq!(problem(volume("state", 1, 30), volume("values", 2, 100)), "");
        assert!(problem(volume("state", 1, 900), volume("values", 2, 99)).contains("with values"));
        assert!(problem(volume("state", 1, 29), volume("values", 2, 900)).contains("with state"));
    }
}
