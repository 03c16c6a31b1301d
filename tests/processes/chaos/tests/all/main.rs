//! Complete runs of `dht-chaos`: its verdicts, its reports, and what it leaves behind.

#![allow(clippy::unwrap_used, reason = "what fails here fails the test")]

use parking_lot::{Mutex, MutexGuard};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

const LOOK_EVERY: Duration = Duration::from_millis(20);
/// What a debug build can serve with all workloads on two cores. With the defaults, requests wait for seconds for a processor,
/// and few operations are left to check. `tests/run/long.sh chaos` runs the defaults on a release build.
const SMALL_CLUSTER: &str = "--nodes 3 --partitions 8 --clients 1";

/// Creates a `dht-chaos` command that keeps all its files in `directory`.
fn dht_chaos(directory: &Path, arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dht-chaos"));
    command.args(arguments.split_whitespace()).env("TMPDIR", directory.join("tmp")).stdin(Stdio::null());
    if arguments.starts_with("run") || arguments.starts_with("matrix") {
        command.arg("--report").arg(directory.join("report"));
    }
    command
}

/// The directory of a test, and its turn. One run keeps two cores busy, so a second one would starve its servers.
struct TestDirectory {
    directory: TempDir,
    _turn: MutexGuard<'static, ()>,
}

impl TestDirectory {
    fn path(&self) -> &Path {
        self.directory.path()
    }
}

fn temporary_directory() -> TestDirectory {
    static TURN: Mutex<()> = Mutex::new(());
    let turn = TURN.lock();
    let directory = tempfile::tempdir().unwrap();
    std::fs::create_dir(directory.path().join("tmp")).unwrap();
    TestDirectory { directory, _turn: turn }
}

fn text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stderr), String::from_utf8_lossy(&output.stdout))
}

fn report(directory: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(directory.join("report/report.json")).unwrap()).unwrap()
}

/// The processes with a file in `directory` on their command line, as all servers have.
fn processes_of(directory: &Path) -> Vec<String> {
    let directory = directory.display().to_string();
    let processes = std::fs::read_dir("/proc").unwrap().flatten();
    let lines = processes.filter_map(|process| std::fs::read(process.path().join("cmdline")).ok());
    lines
        .map(|line| String::from_utf8_lossy(&line).replace('\0', " "))
        .filter(|line| line.contains(&directory))
        .collect()
}

fn assert_nothing_is_left(directory: &Path) {
    assert_eq!(processes_of(directory), Vec::<String>::new());
    let left: Vec<_> = std::fs::read_dir(directory.join("tmp")).unwrap().flatten().map(|entry| entry.path()).collect();
    assert!(left.is_empty(), "{left:?}");
}

/// Guards against failing a healthy cluster, and against leaving files or processes behind.
#[test]
#[ignore = "slow"]
fn a_short_run_succeeds_and_leaves_nothing_behind() {
    let directory = temporary_directory();
    let line = format!("run --seconds 20 --faults kill,pause,cut --seed 1 --floor 0 {SMALL_CLUSTER}");
    let output = dht_chaos(directory.path(), &line).output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{}", text(&output));
    assert_nothing_is_left(directory.path());
    let report = report(directory.path());
    assert_eq!(report["verdict"], "held");
    let faults = report["faults"].as_array().unwrap();
    assert!(!faults.is_empty() && faults.iter().all(|fault| fault["landed"].is_string()), "{faults:?}");
    let page = std::fs::read_to_string(directory.path().join("report/report.html")).unwrap();
    assert!(page.contains("dht-chaos run --seconds 20 --seed 1"), "the page contains the command that repeats the run");
}

/// Guards against a good verdict without any fault.
#[test]
#[ignore = "slow"]
fn a_cut_that_cuts_nothing_fails_the_run() {
    let directory = temporary_directory();
    let line = format!("run --seconds 9 --faults empty-cut --seed 1 --floor 0 {SMALL_CLUSTER}");
    let output = dht_chaos(directory.path(), &line).output().unwrap();
    assert_eq!(output.status.code(), Some(3), "{}", text(&output));
    assert!(text(&output).contains("blocked nothing"), "{}", text(&output));
    assert_eq!(report(directory.path())["verdict"], "faults_did_not_land");
    // The files are kept for inspection.
    let kept = std::fs::read_dir(directory.path().join("tmp")).unwrap().flatten().next().unwrap().path();
    assert!(text(&output).contains(&kept.display().to_string()), "{}", text(&output));
    assert!(kept.join("s1.log").exists());
    assert_eq!(processes_of(directory.path()), Vec::<String>::new());
}

/// Guards against a table that omits a combination of fault and workload, and against viewleaders that continue with a
/// damaged log or a full disk.
#[test]
#[ignore = "slow"]
fn a_matrix_tests_every_workload_with_every_fault() {
    const FAULTS: [&str; 2] = ["leader-flip", "leader-disk-full"];
    let directory = temporary_directory();
    let line = format!("matrix --faults {} --seed 1 --floor 0 {SMALL_CLUSTER}", FAULTS.join(","));
    let output = dht_chaos(directory.path(), &line).output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{}", text(&output));
    assert_nothing_is_left(directory.path());
    let said = text(&output);
    let head = said.lines().find(|line| line.trim_start().starts_with("fault ")).unwrap();
    let workloads = head.split_whitespace().count() - ["fault", "count", "median", "worst"].len();
    for fault in FAULTS {
        let row = said.lines().find(|line| line.starts_with(&format!("  {fault} "))).unwrap();
        assert_eq!(row.matches('✓').count(), workloads, "{said}");
    }
    let report = report(directory.path());
    let cells = report["faults"].as_array().unwrap().iter().flat_map(|fault| fault["operations"].as_object().unwrap());
    assert_eq!(cells.count(), FAULTS.len() * workloads, "{report}");
}

/// Guards against a server that loses acknowledged data or its store in a power cut, and against power cuts that never meet
/// a busy engine.
#[test]
#[ignore = "slow"]
fn power_cuts_lose_nothing_that_was_acknowledged() {
    let directory = temporary_directory();
    let line = "run --rapid --rounds 4 --faults power-one,power-majority,power-all --nodes 3 --engine sled,redb \
                --workloads bulk,sets --secure=false --floor 0";
    let output = dht_chaos(directory.path(), line).output().unwrap();
    let said = text(&output);
    assert_eq!(output.status.code(), Some(0), "{said}");
    assert_nothing_is_left(directory.path());
    assert_eq!(report(directory.path())["faults"].as_array().unwrap().len(), 12, "{said}");
    let oldest = said.lines().find_map(|line| line.split_once("trimmed up to the segments ")).unwrap().1;
    let oldest: Vec<u64> = serde_json::from_str(oldest).unwrap();
    assert!(oldest.len() == 3 && oldest.iter().all(|segment| *segment > 1), "{said}");
}

/// Guards against keys that end by a wrong clock, against writes that stay refused afterwards, against a node that
/// serves from an old copy of its disk, and against damage that stays.
#[test]
#[ignore = "slow"]
fn wrong_clocks_old_disks_and_rot_do_no_harm() {
    let directory = temporary_directory();
    // With this seed, a node of an encrypted cluster starts with a clock from before all certificates.
    let line = "matrix --faults clock,leader-clock,all-clocks,revert,rot --nodes 3 --workloads ttls,sets --clients 2 \
                --seed 3749029401 --floor 0";
    let output = dht_chaos(directory.path(), line).output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{}", text(&output));
    assert_nothing_is_left(directory.path());
}

/// Runs one fault that ends with a check of what the status promises.
fn assert_the_promise_holds(fault: &str) {
    let directory = temporary_directory();
    let line = format!("matrix --faults {fault} --nodes 3 --workloads sets --clients 2 --seed 1 --floor 0");
    let output = dht_chaos(directory.path(), &line).output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{}", text(&output));
    assert_eq!(report(directory.path())["faults"].as_array().unwrap().len(), 1, "{}", text(&output));
}

#[test]
#[ignore = "slow"]
fn a_node_whose_disk_hangs_is_not_counted() {
    assert_the_promise_holds("disk-hangs");
}

#[test]
#[ignore = "slow"]
fn a_lost_value_file_is_repaired_although_the_power_fails() {
    assert_the_promise_holds("cut-repair");
}

#[test]
#[ignore = "slow"]
fn slow_disks_change_no_primary() {
    assert_the_promise_holds("all-disks-slow");
}

#[test]
#[ignore = "slow"]
fn a_leader_whose_disk_hangs_lets_go() {
    assert_the_promise_holds("leader-disk-hangs");
}

#[test]
#[ignore = "slow"]
fn a_node_that_loses_large_packets_is_not_counted() {
    assert_the_promise_holds("large-packets");
}

#[test]
#[ignore = "slow"]
fn a_blocked_log_stops_no_server() {
    assert_the_promise_holds("blocked-logs");
}

/// Guards against rapid faults that fill the whole time of a run, and leave none to measure the load.
#[test]
#[ignore = "slow"]
fn a_rapid_run_of_a_fixed_time_measures_the_load() {
    let directory = temporary_directory();
    let line = "run --rapid --seconds 3 --faults kill --nodes 3 --partitions 8 --workloads sets --clients 1 \
                --secure=false --floor 1";
    let output = dht_chaos(directory.path(), line).output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{}", text(&output));
}

/// Guards against a long wait that the report omits, or excuses only because a fault was going on.
#[test]
#[ignore = "slow"]
fn a_wait_without_a_cause_fails_the_run() {
    let directory = temporary_directory();
    let line = "run --rapid --rounds 1 --faults hidden-pause --nodes 3 --partitions 8 --workloads sets --clients 1 \
                --secure=false --unexplained-max 3";
    let output = dht_chaos(directory.path(), line).output().unwrap();
    let said = text(&output);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(said.contains("without a cause; see the list of waits"), "{said}");
    assert!(said.contains("a partition had no majority: s1 was paused, s2 was paused, s3 was paused"), "{said}");
    let report = report(directory.path());
    let last = report["waits"].as_array().unwrap().iter().rfind(|wait| wait["subject"] == "p0").unwrap();
    let evidence = last["evidence"].to_string();
    let quotes_a_log = ["storaged::", "viewleader::"].iter().any(|module| evidence.contains(module));
    assert!(evidence.contains("view: p0 is in") && quotes_a_log, "{evidence}");
}

/// Guards against a good verdict without enough load.
#[test]
#[ignore = "slow"]
fn a_load_below_the_floor_fails_the_run() {
    let directory = temporary_directory();
    let output =
        dht_chaos(directory.path(), "run --seconds 4 --faults none --workloads sets --floor 1000000").output().unwrap();
    assert_eq!(output.status.code(), Some(3), "{}", text(&output));
    assert_eq!(report(directory.path())["verdict"], "load_too_low");
}

/// Guards against mistaking a crashed server for one that the harness has killed.
#[test]
#[ignore = "slow"]
fn a_crashed_server_fails_the_run() {
    let directory = temporary_directory();
    let output =
        dht_chaos(directory.path(), "run --rounds 1 --faults own-end --seed 5 --workloads sets").output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{}", text(&output));
    let report = report(directory.path());
    assert_eq!(report["verdict"], "violated");
    let sentence = report["sentence"].as_str().unwrap();
    assert!(sentence.contains("was killed by signal 6 before the harness killed it"), "{sentence}");
}

/// Guards against a good verdict for a run that was too short for any fault, and against overwriting an earlier report.
#[test]
fn a_run_without_time_for_a_fault_fails_and_keeps_the_previous_report() {
    let directory = temporary_directory();
    std::fs::create_dir(directory.path().join("report")).unwrap();
    std::fs::write(directory.path().join("report/report.json"), "kept").unwrap();
    let output = dht_chaos(directory.path(), "run --seconds 1 --workloads sets --floor 0").output().unwrap();
    assert_eq!(output.status.code(), Some(3), "{}", text(&output));
    assert_eq!(report(directory.path())["verdict"], "faults_did_not_land");
    assert_eq!(std::fs::read_to_string(directory.path().join("report/previous.json")).unwrap(), "kept");
}

/// Guards against a long run whose report cannot be written.
#[test]
fn an_unwritable_report_directory_is_detected_before_the_run() {
    let directory = temporary_directory();
    std::fs::write(directory.path().join("report"), "a file").unwrap();
    let output = dht_chaos(directory.path(), "run --minutes 5").output().unwrap();
    assert_eq!(output.status.code(), Some(3), "{}", text(&output));
    assert_eq!(text(&output).lines().count(), 1, "{}", text(&output));
    assert_nothing_is_left(directory.path());
}

/// Guards against files and processes that remain after Ctrl-C.
#[test]
fn ctrl_c_leaves_nothing_behind() {
    let directory = temporary_directory();
    let mut child = dht_chaos(directory.path(), "run --minutes 5 --faults long-pause --seed 1")
        .stderr(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    lines.find(|line| line.as_ref().unwrap().contains("clients started")).unwrap().unwrap();
    // A stopped process would not notice the end of the harness.
    wait_for_a_stopped_server(&mut child, directory.path());
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    let rest: Vec<String> = lines.map_while(Result::ok).collect();
    assert_eq!(child.wait().unwrap().code(), Some(4), "{rest:?}");
    assert_nothing_is_left(directory.path());
    assert!(!directory.path().join("report").exists(), "an empty directory for a report that never came");
}

/// Guards against namespaces and links that remain after Ctrl-C. Without root there cannot be any.
#[test]
#[ignore = "slow: needs ip"]
fn ctrl_c_leaves_no_network_namespaces() {
    if !rustix::process::geteuid().is_root() {
        return doubles::report_skipped("ctrl_c_leaves_no_network_namespaces", "root");
    }
    let directory = temporary_directory();
    let mut child = dht_chaos(directory.path(), "run --minutes 5 --faults cut --seed 3 --netns --nodes 3")
        .stderr(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let left = format!("dc{}", child.id());
    let there = || {
        let namespaces = Command::new("ip").args(["netns", "list"]).output().unwrap();
        let links = Command::new("ip").args(["-brief", "link", "show"]).output().unwrap();
        (text(&namespaces) + &text(&links)).lines().filter(|line| line.starts_with(&left)).count()
    };
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    lines.find(|line| line.as_ref().unwrap().contains("clients started")).unwrap().unwrap();
    assert!(there() > 0, "the cluster has namespaces");
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    let rest: Vec<String> = lines.map_while(Result::ok).collect();
    assert_eq!(child.wait().unwrap().code(), Some(4), "{rest:?}");
    assert_eq!(there(), 0);
    assert_nothing_is_left(directory.path());
}

fn wait_for_a_stopped_server(harness: &mut Child, directory: &Path) {
    while !processes_stopped(directory) {
        assert_eq!(harness.try_wait().unwrap(), None, "the harness has ended before it stopped a server");
        std::thread::sleep(LOOK_EVERY);
    }
}

/// Whether one of the servers is stopped.
fn processes_stopped(directory: &Path) -> bool {
    let directory = directory.display().to_string();
    std::fs::read_dir("/proc").unwrap().flatten().any(|process| {
        let read = |name: &str| std::fs::read(process.path().join(name)).unwrap_or_default();
        let stat = String::from_utf8_lossy(&read("stat")).into_owned();
        stat.rsplit(')').next().is_some_and(|rest| rest.trim_start().starts_with('T'))
            && String::from_utf8_lossy(&read("cmdline")).contains(&directory)
    })
}

/// Guards against servers that outlive a killed harness, including stopped ones.
#[test]
fn servers_end_when_the_harness_is_killed() {
    let directory = temporary_directory();
    let mut child = dht_chaos(directory.path(), "run --minutes 5 --faults long-pause --seed 2")
        .stderr(Stdio::null())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    wait_for_a_stopped_server(&mut child, directory.path());
    child.kill().unwrap();
    child.wait().unwrap();
    // The kernel ends them soon.
    let began = Instant::now();
    while !processes_of(directory.path()).is_empty() {
        assert!(began.elapsed() < Duration::from_secs(60), "{:?}", processes_of(directory.path()));
        std::thread::sleep(LOOK_EVERY);
    }
}

/// Guards against replaying a file that is not a report.
#[test]
fn only_reports_can_be_replayed() {
    let directory = temporary_directory();
    let file = directory.path().join("no-report.json");
    std::fs::write(&file, "{}").unwrap();
    let output = dht_chaos(directory.path(), &format!("replay {}", file.display())).output().unwrap();
    assert_eq!(output.status.code(), Some(2), "{}", text(&output));
    assert_eq!(text(&output).lines().count(), 1, "{}", text(&output));
}

/// P103 (early answers). Guards against a write that a follower has confirmed, and that a failover, a read or a backup then misses.
#[test]
#[ignore = "slow"]
fn early_answers_survive_kills_pauses_and_power_cuts() {
    let directory = temporary_directory();
    let line = format!(
        "matrix {SMALL_CLUSTER} --zones 3 --zone-delay 6 --rapid --seed 1 --floor 0 \
         --faults kill,pause,power-all --workloads registers,sets,bank,backup"
    );
    let output = dht_chaos(directory.path(), &line).output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{}", text(&output));
}
