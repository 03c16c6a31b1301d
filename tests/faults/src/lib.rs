//! Faults that the chaos harness injects into a running server: a slow, full or failing disk, and a wall clock that
//! jumps.
//!
//! The harness starts servers as processes of its own program, which gives them [`environment`] instead of the real
//! machine. The normal server programs do not contain this crate. Two environment variables control the faults:
//!
//! ```text
//! DHT_FAULT_CONTROL  a file with lines `name value` ([`Fault`]), which the harness may replace at any time
//! DHT_FAULT_SOURCE   the source address of the server's connections, which tells a proxy who is calling
//! ```
//!
//! Every fault that takes effect is counted by appending a byte to a file next to the control file. This is how the
//! harness proves that a fault had an effect. An unreadable control file injects nothing, which the harness notices by
//! the missing proof.
//!
//! Two kinds of faults happen outside of the servers: [`power`] cuts, and network faults in proxies and network namespaces.

mod disk;
pub mod power;

use daemon::Environment;
use disk::FaultyFiles;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

/// Names the control file.
pub const CONTROL_VARIABLE: &str = "DHT_FAULT_CONTROL";
/// Names the source address of connections.
pub const SOURCE_VARIABLE: &str = "DHT_FAULT_SOURCE";

/// A fault, with the meaning of its value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// Every fsync of the write-ahead log takes this many milliseconds longer.
    FsyncDelayMs,
    /// Every fsync of the write-ahead log fails, if not 0.
    FsyncFails,
    /// Every write to the write-ahead log fails because the disk is full, if not 0.
    DiskFull,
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
            Fault::ClockMs => "clock_ms",
        }
    }
}

/// The environment for a server started by the harness, according to the two variables.
pub fn environment() -> Environment {
    let machine = Environment::default();
    let local_address = std::env::var(SOURCE_VARIABLE).ok().and_then(|address| address.parse().ok());
    let Some(path) = std::env::var_os(CONTROL_VARIABLE) else { return Environment { local_address, ..machine } };
    let control = Control::new(path.into());
    let clock_control = control.clone();
    Environment {
        wall_clock: Arc::new(move || clock_control.shifted(SystemTime::now())),
        log_files: Arc::new(FaultyFiles { control }),
        local_address,
        ..machine
    }
}

/// Switches one server's faults on and off, through its control file.
#[derive(Clone, Debug)]
pub struct Control {
    path: PathBuf,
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

    /// Delays an fsync, or makes it fail.
    fn before_sync(&self) -> io::Result<()> {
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

    /// Makes a write fail.
    fn before_write(&self) -> io::Result<()> {
        if self.value(Fault::DiskFull).is_some() {
            self.count(Fault::DiskFull)?;
            return Err(io::Error::new(io::ErrorKind::StorageFull, "the chaos harness made this disk full"));
        }
        Ok(())
    }

    /// The time that the server is made to believe.
    fn shifted(&self, now: SystemTime) -> SystemTime {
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

#[cfg(test)]
mod tests {
    use super::*;
    use wal::Files;

    /// Guards against faults that are switched on without taking effect, and against effects that are not counted.
    #[test]
    fn faults_that_are_switched_on_happen_and_are_counted() {
        let directory = tempfile::tempdir().unwrap();
        let control = Control::new(directory.path().join("s1.faults"));
        let file = FaultyFiles { control: control.clone() }.create(&directory.path().join("log")).unwrap();
        assert!(file.sync_data().is_ok() && file.write_at(b"x", 0).is_ok(), "there is no control file yet");
        control.set(&[(Fault::FsyncFails, 1), (Fault::ClockMs, -500)]).unwrap();
        assert!(file.sync_data().is_err() && file.sync_data().is_err());
        assert!(file.write_at(b"x", 0).is_ok());
        let now = SystemTime::now();
        assert_eq!(control.shifted(now), now - Duration::from_millis(500));
        let landed = [Fault::FsyncFails, Fault::ClockMs, Fault::DiskFull].map(|fault| control.landed(fault));
        assert_eq!(landed, [2, 1, 0]);
        control.set(&[(Fault::DiskFull, 1)]).unwrap();
        assert!(file.sync_data().is_ok());
        assert_eq!(file.write_at(b"x", 0).unwrap_err().kind(), io::ErrorKind::StorageFull);
        control.set(&[]).unwrap();
        assert!(file.write_at(b"x", 0).is_ok());
        assert_eq!(control.landed(Fault::DiskFull), 1, "counts outlive the fault");
    }
}
