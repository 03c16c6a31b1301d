//! The real disk, with writes and fsyncs that can be made slow or fail.

use crate::Control;
use std::io;
use std::path::Path;
use wal::{File, Files, RealFiles};

pub(crate) struct FaultyFiles {
    pub(crate) control: Control,
}

struct FaultyFile {
    file: Box<dyn File>,
    control: Control,
}

impl FaultyFiles {
    fn faulty(&self, file: Box<dyn File>) -> Box<dyn File> {
        Box::new(FaultyFile { file, control: self.control.clone() })
    }
}

impl Files for FaultyFiles {
    fn create_directory(&self, directory: &Path) -> io::Result<()> {
        RealFiles.create_directory(directory)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        RealFiles.list(directory)
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn File>> {
        Ok(self.faulty(RealFiles.create(path)?))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn File>> {
        Ok(self.faulty(RealFiles.open(path)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealFiles.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        RealFiles.remove(path)
    }

    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        RealFiles.sync_directory(directory)
    }
}

impl File for FaultyFile {
    fn length(&self) -> io::Result<u64> {
        self.file.length()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.control.before_write()?;
        self.file.write_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.control.before_sync()?;
        self.file.sync_data()
    }
}
