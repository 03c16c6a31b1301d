//! Runs scripts on a disk, and shows what a power cut leaves of them.

use faults::power::{Disk, Losses, TracedProcess};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::mpsc;
use std::time::Duration;
use tempfile::TempDir;

/// Enough to see each outcome of the scripts here. The seeds are fixed.
const CUTS_PER_OUTCOME: usize = 14;
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);

pub(crate) struct Machine {
    pub(crate) disk: Disk,
    directory: TempDir,
}

impl Machine {
    /// It has one durable file, `a`, with two sectors full of `o`.
    pub(crate) fn new() -> Machine {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("a"), [b'o'; 1024]).unwrap();
        Machine { disk: Disk::new(directory.path()).unwrap(), directory }
    }

    pub(crate) fn start(&self, script: &str) -> (TracedProcess, mpsc::Receiver<ExitStatus>) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_disk-script"));
        command.args(script.split("; ")).current_dir(self.directory.path());
        let (sender, ended) = mpsc::channel();
        (self.disk.spawn(command, move |status| _ = sender.send(status)).unwrap(), ended)
    }

    pub(crate) fn run(&self, script: &str) {
        let (_process, ended) = self.start(script);
        assert!(ended.recv_timeout(WAIT_MAX).unwrap().success(), "{script}");
    }

    pub(crate) fn cut_power(&self, seed: u64) -> std::io::Result<Losses> {
        let mut state = seed.wrapping_mul(0x9E37_79B9_7F4A_7C15);
        self.disk.cut_power(&mut |bound| {
            state = (state ^ (state >> 29)).wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) % bound
        })
    }

    /// Like `a=ox d/ d/b=`: a letter for each sector, and `_` for zeros.
    pub(crate) fn files(&self) -> String {
        let mut words = Vec::new();
        describe(self.directory.path(), "", &mut words);
        words.join(" ")
    }
}

fn describe(directory: &Path, prefix: &str, words: &mut Vec<String>) {
    let paths: BTreeSet<PathBuf> = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
    for path in paths.iter().filter(|path| !path.ends_with("LOCK")) {
        let name = format!("{prefix}{}", path.file_name().unwrap().display());
        if let Ok(target) = fs::read_link(path) {
            words.push(format!("{name}->{}", target.display()));
            continue;
        }
        if path.is_dir() {
            words.push(format!("{name}/"));
            describe(path, &format!("{name}/"), words);
            continue;
        }
        let letter = |sector: &[u8]| {
            assert_eq!(sector, [sector[0]; 512], "a sector of {name} is torn");
            if sector[0] == 0 { '_' } else { char::from(sector[0]) }
        };
        words.push(format!("{name}={}", fs::read(path).unwrap().chunks(512).map(letter).collect::<String>()));
    }
}

/// Everything that power cuts leave after a script. A `|` starts another process.
pub(crate) fn outcomes(scripts: &str, cuts: usize) -> BTreeSet<String> {
    let outcome = |seed| {
        let machine = Machine::new();
        scripts.split(" | ").for_each(|script| machine.run(script));
        let before = machine.files();
        let losses = machine.cut_power(seed).unwrap();
        let after = machine.files();
        assert!(before == after || !losses.is_empty(), "`{before}` became `{after}` without a reported loss");
        after
    };
    (0..cuts as u64).map(outcome).collect()
}

#[track_caller]
pub(crate) fn assert_outcomes(scripts: &str, expected: &[&str]) {
    let outcomes = outcomes(scripts, CUTS_PER_OUTCOME * expected.len());
    assert_eq!(outcomes, expected.iter().map(|files| (*files).to_owned()).collect(), "{scripts}");
}
