//! P54 (housekeeping): each step of a compaction and of a repair fails once, and the power is cut at each.

use crate::machine::WAIT_MAX;
use faults::power::{Disk, Mishap, TracedProcess};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Layout {
    OneVolume,
    LinkedValues,
}

fn script(directory: &Path, engine: &str, steps: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_store-script"));
    command.arg(engine).args(steps.split(' ')).current_dir(directory).stderr(Stdio::null());
    command
}

fn resume_when_paused(process: &TracedProcess, before: impl FnOnce()) {
    let began = Instant::now();
    while !process.is_paused() {
        assert!(began.elapsed() < WAIT_MAX, "the store has not opened");
        std::thread::sleep(Duration::from_millis(1));
    }
    before();
    let pid = rustix::process::Pid::from_raw(process.id().cast_signed()).unwrap();
    rustix::process::kill_process(pid, rustix::process::Signal::CONT).unwrap();
}

/// All directories that have a part of a store.
fn stores(directory: &Path) -> Vec<PathBuf> {
    let entries = Vec::from_iter(directory.read_dir().unwrap().map(|entry| entry.unwrap().path()));
    let is_store =
        entries.iter().any(|path| ["format", "lock", "sled", "redb"].iter().any(|name| path.ends_with(name)));
    let below = entries.iter().filter(|path| path.is_dir()).flat_map(|path| stores(path));
    is_store.then(|| directory.to_owned()).into_iter().chain(below).collect()
}

fn assert_no_copy_is_left(directory: &Path, work: &str, context: &str) {
    let is_kept = |store: &PathBuf| work == "repair" && store.to_string_lossy().ends_with("replaced");
    let stores = Vec::from_iter(stores(directory).into_iter().filter(|store| !is_kept(store)));
    assert_eq!(stores, [directory.join("state")], "{context}");
}

/// Returns `false` if the work has fewer steps.
fn try_step((engine, work, layout): (&str, &str, Layout), step: usize, mishap: Mishap) -> bool {
    let root = tempfile::tempdir().unwrap();
    let directory = &root.path().canonicalize().unwrap();
    let link = directory.join("state/values");
    if layout == Layout::LinkedValues {
        ["state", "volume"].iter().for_each(|name| std::fs::create_dir(directory.join(name)).unwrap());
        std::os::unix::fs::symlink(directory.join("volume"), &link).unwrap();
    }
    let (disk, (sender, ended)) = (Disk::new(directory).unwrap(), mpsc::channel());
    let command = script(directory, engine, &format!("traced fill pause {work} read"));
    let process = disk.spawn(command, move |status| _ = sender.send(status)).unwrap();
    resume_when_paused(&process, || disk.trap(step, mishap));
    let status = ended.recv_timeout(WAIT_MAX).unwrap();
    let Some(path) = disk.remove_trap() else {
        assert!(status.success() && step > 30, "{engine}, {work}: {status} after {step} steps");
        assert_eq!(directory.join("state.replaced/format").exists(), work == "repair");
        return false;
    };
    let context = format!("{engine}, {work}, {layout:?}, step {step} {mishap:?} at {}: {status}", path.display());
    if mishap == Mishap::Fails && status.success() {
        assert_no_copy_is_left(directory, work, &context);
    } else if mishap == Mishap::Fails {
        // P2 (durable before answered): a failed sync of the store that is in use ends the node.
        let is_own_file = path.is_file() && !path.starts_with(directory.join("state/rebuilding"));
        // Sled panics if the sync fails with which it closes its file.
        let is_closing_sled = status.code() == Some(101) && path.ends_with("sled/db");
        assert!(status.code() == Some(1) && is_own_file || is_closing_sled, "{context}");
    }
    let mut random = fastrand::Rng::with_seed(step as u64);
    disk.cut_power(&mut |bound| random.u64(..bound)).unwrap();
    assert!(script(directory, engine, "read").status().unwrap().success(), "{context}");
    assert_no_copy_is_left(directory, work, &context);
    if layout == Layout::LinkedValues {
        // P63 (honest repairs): only the damaged original may have left files there.
        let asides = link.read_dir().unwrap().filter(|entry| entry.as_ref().unwrap().path().is_dir()).count();
        assert!(link.is_symlink() && asides == stores(directory).len() - 1, "{context}");
    }
    true
}

fn try_all_steps(mishap: Mishap) {
    for case in [
        ("sled", "compact", Layout::OneVolume),
        ("sled", "repair", Layout::LinkedValues),
        ("sled", "repair", Layout::OneVolume),
        ("redb", "compact", Layout::OneVolume),
        ("redb", "repair", Layout::OneVolume),
    ] {
        assert!((0..1_000).any(|step| !try_step(case, step, mishap)), "{case:?} has no end");
    }
}

#[test]
#[ignore = "slow"]
#[cfg(target_arch = "x86_64")]
fn a_store_goes_on_whichever_step_fails() {
    try_all_steps(Mishap::Fails);
}

#[test]
#[ignore = "slow"]
fn a_store_is_whole_wherever_the_power_is_cut() {
    try_all_steps(Mishap::Kills);
}
