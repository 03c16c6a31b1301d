//! The CPU time of the servers, from /proc.

use anyhow::{Context, Result};

/// Linux reports CPU time in hundredths of a second.
const TICK_US: u64 = 10_000;

/// A measurement that has begun.
pub(crate) struct CpuTime {
    /// By process ID: the CPU time at the start.
    before: Vec<(u32, u64)>,
}

impl CpuTime {
    pub(crate) fn start(pids: &[u32]) -> Result<CpuTime> {
        Ok(CpuTime { before: pids.iter().map(|pid| Ok((*pid, used_us(*pid)?))).collect::<Result<_>>()? })
    }

    /// The CPU time of all processes together since the start.
    pub(crate) fn elapsed_us(&self) -> Result<u64> {
        self.before.iter().map(|(pid, before)| Ok(used_us(*pid)?.saturating_sub(*before))).sum()
    }
}

fn used_us(pid: u32) -> Result<u64> {
    let path = format!("/proc/{pid}/stat");
    let stat = std::fs::read_to_string(&path).with_context(|| format!("server {pid} has ended"))?;
    let ticks = ticks(&stat).with_context(|| format!("{path} has an unknown format"))?;
    Ok(ticks * TICK_US)
}

/// The sum of utime and stime, the 14th and 15th fields. The second field is the program's name in parentheses.
fn ticks(stat: &str) -> Option<u64> {
    let (_, rest) = stat.rsplit_once(") ")?;
    let mut fields = rest.split(' ').skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(user + system)
}
