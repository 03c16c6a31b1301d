//! Reads files from the disk, and not from the page cache, which may have a good copy of a bad sector.

use crate::EngineError;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// A direct read must begin and end at multiples of this, in the file and in memory.
pub(crate) const ALIGNMENT_BYTES: usize = 4096;

#[derive(Debug)]
pub(crate) struct UncachedFile {
    file: File,
    /// False if the file system has no direct reads.
    is_direct: bool,
}

impl UncachedFile {
    pub(crate) fn open(path: &Path) -> io::Result<UncachedFile> {
        #[cfg(target_os = "linux")]
        {
            use std::os::unix::fs::OpenOptionsExt;
            match File::options().read(true).custom_flags(rustix::fs::OFlags::DIRECT.bits() as i32).open(path) {
                Err(error) if error.kind() == ErrorKind::InvalidInput => {}
                opened => return Ok(UncachedFile { file: opened?, is_direct: true }),
            }
        }
        Ok(UncachedFile { file: File::open(path)?, is_direct: false })
    }

    /// Reads `bytes`, or up to the end of the file. Both numbers are multiples of [`ALIGNMENT_BYTES`].
    pub(crate) fn read(&self, offset: u64, bytes: usize) -> io::Result<Vec<u8>> {
        if !self.is_direct {
            evict(&self.file, offset, bytes as u64);
        }
        let mut buffer = vec![0; bytes + ALIGNMENT_BYTES];
        let start = buffer.as_ptr().align_offset(ALIGNMENT_BYTES);
        let mut filled = 0;
        // A read that ends inside a block has reached the end of the file.
        while filled < bytes && filled.is_multiple_of(ALIGNMENT_BYTES) {
            match self.file.read_at(&mut buffer[start + filled..start + bytes], offset + filled as u64)? {
                0 => break,
                read => filled += read,
            }
        }
        buffer.truncate(start + filled);
        buffer.drain(..start);
        Ok(buffer)
    }
}

/// Makes the next ordinary read of a file go to the disk, as far as the system follows advice.
pub(crate) fn evict_file(path: &Path) -> Result<(), EngineError> {
    evict(&File::open(path).map_err(EngineError::io("open", path))?, 0, 0);
    Ok(())
}

/// 0 `bytes` reach to the end of the file.
#[cfg_attr(not(target_os = "linux"), allow(unused_variables))]
fn evict(file: &File, offset: u64, bytes: u64) {
    #[cfg(target_os = "linux")]
    let _only_advice = rustix::fs::fadvise(file, offset, bytes.try_into().ok(), rustix::fs::Advice::DontNeed);
}
