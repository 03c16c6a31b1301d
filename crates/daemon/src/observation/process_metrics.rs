//! Memory, processor time and open files of this process, under the names that Prometheus' own libraries use. Only Linux tells
//! them; elsewhere they are missing.

use std::fmt::Write;
use std::fs;

/// `/proc` counts processor time in these, on all processors that Rust supports.
const TICKS_PER_SECOND: f64 = 100.0;
const KIB: f64 = 1024.0;

/// The memory that this process uses.
pub fn resident_bytes() -> Option<f64> {
    Some(number_after("VmRSS:", &fs::read_to_string("/proc/self/status").ok()?)? * KIB)
}

/// How many files this process has open, and how many it may have.
pub(crate) fn open_files() -> Option<(f64, f64)> {
    // One of the open files is the directory itself.
    let open = fs::read_dir("/proc/self/fd").ok()?.count().saturating_sub(1) as f64;
    Some((open, number_after("Max open files", &fs::read_to_string("/proc/self/limits").ok()?)?))
}

/// In the Prometheus text format. The `metrics` crate has no counters with fractions.
pub fn render() -> String {
    let read = |name: &str| fs::read_to_string(format!("/proc/self/{name}")).unwrap_or_default();
    let (open_files, open_files_max) = open_files().unzip();
    let figures = [
        ("process_resident_memory_bytes", "gauge", "Memory", resident_bytes()),
        ("process_cpu_seconds_total", "counter", "Processor time", cpu_seconds(&read("stat"))),
        ("process_open_fds", "gauge", "Open files and connections", open_files),
        ("process_max_fds", "gauge", "Limit of open files", open_files_max),
    ];
    let mut text = String::new();
    for (name, kind, help, value) in figures {
        let Some(value) = value else { continue };
        // Writing to a String never fails.
        let _infallible = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n");
    }
    text
}

fn number_after(name: &str, text: &str) -> Option<f64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

/// User and system time. The name of the process stands before them, in parentheses, and may contain anything.
fn cpu_seconds(stat: &str) -> Option<f64> {
    let (_, fields) = stat.rsplit_once(')')?;
    let mut times = fields.split_whitespace().skip(11).map(str::parse::<f64>);
    Some((times.next()?.ok()? + times.next()?.ok()?) / TICKS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against figures from the wrong column.
    #[test]
    fn figures_come_from_the_right_columns() {
        let stat = "7 (a) b (c) S 1 7 7 0 -1 4194560 9 0 1 0 250 50 3 4 20 0 9 0 4711 1000 55";
        assert_eq!(cpu_seconds(stat), Some(3.0));
        assert_eq!(number_after("VmRSS:", "VmPeak:\t 9 kB\nVmRSS:\t  5120 kB\n"), Some(5120.0));
        assert_eq!(number_after("Max open files", "Max open files      1024       4096       files\n"), Some(1024.0));
    }
}
