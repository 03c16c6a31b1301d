//! Faults that the chaos harness injects into a running server: a slow, hanging, full or failing disk, and a wall clock that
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

mod control;
mod disk;
pub mod power;

pub use control::{Control, Fault};

use daemon::Environment;
use disk::FaultyFiles;
use std::sync::Arc;
use std::time::SystemTime;

/// Names the control file.
pub const CONTROL_VARIABLE: &str = "DHT_FAULT_CONTROL";
/// Names the source address of connections.
pub const SOURCE_VARIABLE: &str = "DHT_FAULT_SOURCE";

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

#[cfg(test)]
mod tests {
    use super::*;
    use std::io;
    use std::time::Duration;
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
