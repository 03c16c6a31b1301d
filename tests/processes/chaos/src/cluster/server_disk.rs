//! What the harness knows about one server's disk.

use super::ServerSlot;
use crate::error::Error;
use faults::power::Disk;
use std::cell::Cell;

#[derive(Debug)]
pub(super) struct ServerDisk {
    /// `None` in a run without power cuts.
    pub(super) power: Option<Disk>,
    /// Flipped bits may be noticed at any later time, so this lasts until the directory is removed.
    pub(super) may_be_damaged: bool,
    /// How much of the server's log has been searched for reports of damage.
    pub(super) log_checked: Cell<u64>,
}

impl ServerDisk {
    pub(super) fn new(slot: &ServerSlot, power_cuts: bool) -> Result<ServerDisk, Error> {
        let power = power_cuts.then(|| Disk::new(&slot.data_dir)).transpose().map_err(Error::file(&slot.data_dir))?;
        Ok(ServerDisk { power, may_be_damaged: false, log_checked: Cell::new(0) })
    }
}
