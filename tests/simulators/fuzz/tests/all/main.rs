//! Runs every target with valid input, then with random changes of it.
//!
//! `FUZZ_SECONDS=600 cargo test -p fuzz peer_messages` runs one of them for ten minutes.

use fuzz::{Mutator, Target};
use std::time::{Duration, Instant};

/// Damaged inputs per target in a normal test run.
const INPUTS: u64 = 20_000;

/// Shows the input that a decoder failed on.
struct Shown<'a>(&'a [u8]);

impl Drop for Shown<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let _closed = std::io::Write::write_fmt(
                &mut std::io::stderr(),
                format_args!("the input was b\"{}\"\n", self.0.escape_ascii()),
            );
        }
    }
}

fn check(target: &Target, input: &[u8]) {
    let _shown = Shown(input);
    (target.check)(input);
}

fn run(name: &str) {
    let target = fuzz::target(name);
    fuzz::limit_memory();
    let valid = (target.seeds)();
    valid.iter().for_each(|input| check(target, input));
    let long = std::env::var("FUZZ_SECONDS")
        .ok()
        .map(|seconds| Duration::from_secs(seconds.parse().expect("FUZZ_SECONDS is a number")));
    let seed = if long.is_some() { fastrand::u64(..) } else { 1 };
    let (mut mutator, began) = (Mutator::new(seed, valid), Instant::now());
    let mut count = 0;
    while long.map_or(count < INPUTS, |long| began.elapsed() < long) {
        check(target, &mutator.next_input());
        count += 1;
    }
    let _closed = std::io::Write::write_fmt(&mut std::io::stderr(), format_args!("{name}: {count} inputs\n"));
}

macro_rules! targets {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {
        $($(#[$doc])* #[test] fn $name() { run(stringify!($name)) })*

        /// Guards against a target that no test runs.
        #[test]
        fn every_target_is_run() {
            let run = [$(stringify!($name)),*];
            assert_eq!(fuzz::TARGETS.iter().map(|target| target.name).collect::<Vec<_>>(), run);
        }
    };
}

targets! {
    client_requests,
    etcd_heads,
    etcd_json,
    etcd_logs,
    etcd_snapshots,
    hidden_records,
    http_requests,
    local_files,
    log_replay,
    peer_messages,
    raft_messages,
    redis_requests,
    server_answers,
    store_files,
    stored_values,
    transaction_files,
    viewleader_commands,
    viewleader_requests,
    viewleader_snapshots,
    views,
    write_ahead_log,
}

/// `run.sh all` takes the names of the files for those of the targets.
#[test]
fn each_file_among_the_targets_is_one() {
    let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/targets")).unwrap();
    let mut names: Vec<String> =
        files.map(|file| file.unwrap().path().file_stem().unwrap().to_string_lossy().into_owned()).collect();
    names.retain(|name| name != "mod");
    names.sort();
    assert_eq!(names, fuzz::TARGETS.iter().map(|target| target.name).collect::<Vec<_>>());
}
