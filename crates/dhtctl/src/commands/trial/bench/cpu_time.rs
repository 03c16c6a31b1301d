//! The CPU time of a playground's processes, from /proc.

use crate::commands::trial::playground::cluster_file::ClusterFile;
use daemon::Failure;
use std::path::Path;

/// Linux reports CPU time in hundredths of a second.
const TICK_US: u64 = 10_000;

/// A measurement that has begun.
pub(super) struct CpuTime {
    /// By process ID: the CPU time at the start.
    before: Vec<(u32, u64)>,
}

impl CpuTime {
    /// Begins to measure all processes of a `cluster.json`.
    pub(super) fn start(path: &Path) -> Result<CpuTime, Failure> {
        let file = ClusterFile::read(path)?;
        let before = file.processes.iter().map(|process| Ok((process.pid, used_us(process.pid)?)));
        Ok(CpuTime { before: before.collect::<Result<_, Failure>>()? })
    }

    /// The CPU time of all processes together since the start.
    pub(super) fn elapsed_us(&self) -> Result<u64, Failure> {
        self.before.iter().map(|(pid, before)| Ok(used_us(*pid)?.saturating_sub(*before))).sum()
    }
}

fn used_us(pid: u32) -> Result<u64, Failure> {
    let path = format!("/proc/{pid}/stat");
    let gone = |why: String| {
        Failure::unavailable(format!("can't measure process {pid}: {why}; don't use --cluster-file if processes end"))
    };
    let stat = std::fs::read_to_string(&path).map_err(|error| gone(error.to_string()))?;
    ticks(&stat).map(|ticks| ticks * TICK_US).ok_or_else(|| gone(format!("{path} has an unknown format")))
}

/// The sum of utime and stime, the 14th and 15th fields. The second field is the program's name, which may contain
/// spaces and parentheses.
fn ticks(stat: &str) -> Option<u64> {
    let (_, rest) = stat.rsplit_once(") ")?;
    let mut fields = rest.split(' ').skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(user + system)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a program's name that shifts the fields.
    #[test]
    fn utime_and_stime_are_added() {
        let stat = "42 (odd) name) S 1 42 42 0 -1 4194560 1 0 0 0 123 45 0 0 20 0 1 0 100 1 1";
        assert_eq!(ticks(stat), Some(168));
        assert_eq!(ticks("nonsense"), None);
        assert!(used_us(std::process::id()).is_ok());
    }
}
