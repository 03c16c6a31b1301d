//! The free space of a volume. P63 (honest repairs): a folder in a data directory may be a mount point or a link, so each folder
//! that a server writes to is measured by itself.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// One measurement of a file system.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct VolumeSpace {
    /// Tells file systems apart.
    pub device: u64,
    /// Without the space that only root may use.
    pub free_bytes: u64,
    pub disk_bytes: u64,
}

impl VolumeSpace {
    /// Measures the file system that has this folder. Blocks.
    ///
    /// # Errors
    /// If the folder doesn't exist, or the file system can't tell.
    pub fn of(folder: &Path) -> io::Result<VolumeSpace> {
        let (device, disk) = (folder.metadata()?.dev(), rustix::fs::statvfs(folder)?);
        let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
        Ok(VolumeSpace { device, free_bytes: bytes(disk.f_bavail), disk_bytes: bytes(disk.f_blocks) })
    }
}
