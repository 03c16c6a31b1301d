//! The faults, and the files through which the harness switches them on and off.

use std::fs::{self, OpenOptions};
use std::io;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// A fault, with the meaning of its value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// Every fsync of the write-ahead log takes this many milliseconds longer.
    FsyncDelayMs,
    /// Every fsync of the write-ahead log fails, if not 0.
    FsyncFails,
    /// Every write to the write-ahead log fails because the disk is full, if not 0.
    DiskFull,
    /// Every write to the write-ahead log waits until this is switched off, if not 0.
    DiskHangs,
    /// The wall clock is this many milliseconds ahead, or behind where negative.
    ClockMs,
}

impl Fault {
    /// The name in the control file.
    pub fn name(self) -> &'static str {
        match self {
            Fault::FsyncDelayMs => "fsync_delay_ms",
            Fault::FsyncFails => "fsync_fails",
            Fault::DiskFull => "disk_full",
            Fault::DiskHangs => "disk_hangs",
            Fault::ClockMs => "clock_ms",
        }
    }
}

/// Switches one server's faults on and off, through its control file.
#[derive(Clone, Debug)]
pub struct Control {
    pub(crate) path: PathBuf,
}

impl Control {
    /// Controls the server whose [`CONTROL_VARIABLE`] is `path`.
    pub fn new(path: PathBuf) -> Control {
        Control { path }
    }

    /// The control file.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Switches exactly these faults on, and all others off.
    ///
    /// # Errors
    /// If the file can't be written.
    pub fn set(&self, faults: &[(Fault, i64)]) -> io::Result<()> {
        let text: String = faults.iter().map(|(fault, value)| format!("{} {value}\n", fault.name())).collect();
        let beside = self.path.with_extension("new");
        fs::write(&beside, text)?;
        fs::rename(&beside, &self.path)
    }

    /// How often `fault` has taken effect so far.
    pub fn landed(&self, fault: Fault) -> u64 {
        fs::metadata(count_file(&self.path, fault)).map_or(0, |file| file.len())
    }

    fn hang(&self) -> io::Result<()> {
        if self.value(Fault::DiskHangs).is_some() {
            self.count(Fault::DiskHangs)?;
            while self.value(Fault::DiskHangs).is_some() {
                std::thread::sleep(Duration::from_millis(20));
            }
        }
        Ok(())
    }

    /// Delays an fsync, or makes it fail.
    pub(crate) fn before_sync(&self) -> io::Result<()> {
        if let Some(delay_ms) = self.value(Fault::FsyncDelayMs) {
            self.count(Fault::FsyncDelayMs)?;
            std::thread::sleep(Duration::from_millis(delay_ms.unsigned_abs()));
        }
        if self.value(Fault::FsyncFails).is_some() {
            self.count(Fault::FsyncFails)?;
            return Err(io::Error::other("the chaos harness made this fsync fail"));
        }
        Ok(())
    }

    /// Makes a write wait or fail.
    pub(crate) fn before_write(&self) -> io::Result<()> {
        self.hang()?;
        if self.value(Fault::DiskFull).is_some() {
            self.count(Fault::DiskFull)?;
            return Err(io::Error::new(io::ErrorKind::StorageFull, "the chaos harness made this disk full"));
        }
        Ok(())
    }

    /// The time that the server is made to believe.
    pub(crate) fn shifted(&self, now: SystemTime) -> SystemTime {
        let Some(ahead_ms) = self.value(Fault::ClockMs).filter(|_| self.count(Fault::ClockMs).is_ok()) else {
            return now;
        };
        let shift = Duration::from_millis(ahead_ms.unsigned_abs());
        let shifted = if ahead_ms < 0 { now.checked_sub(shift) } else { now.checked_add(shift) };
        shifted.unwrap_or(now)
    }

    /// The value of a fault that is switched on.
    fn value(&self, fault: Fault) -> Option<i64> {
        let text = fs::read_to_string(&self.path).ok()?;
        let value = text.lines().filter_map(|line| line.split_once(' ')).find(|(name, _)| *name == fault.name())?.1;
        value.parse().ok().filter(|value| *value != 0)
    }

    fn count(&self, fault: Fault) -> io::Result<()> {
        OpenOptions::new().create(true).append(true).open(count_file(&self.path, fault))?.write_all(b".")
    }
}

fn count_file(control: &Path, fault: Fault) -> PathBuf {
    control.with_extension(fault.name())
}
