//! libFuzzer's program: searches for input that a target fails on. `run.sh` builds and starts it.
//!
//! The environment names the target (`FUZZ_TARGET`) and the directory for interesting input (`FUZZ_CORPUS`).

#![no_main]

use std::sync::LazyLock;

static TARGET: LazyLock<&fuzz::Target> =
    LazyLock::new(|| fuzz::target(&std::env::var("FUZZ_TARGET").expect("FUZZ_TARGET names the target")));

fn begin() {
    fuzz::limit_memory();
    let corpus = std::env::var("FUZZ_CORPUS").expect("FUZZ_CORPUS names a directory");
    for (number, seed) in (TARGET.seeds)().iter().enumerate() {
        std::fs::write(format!("{corpus}/seed-{number}"), seed).expect("the directory is writable");
    }
}

libfuzzer_sys::fuzz_target!(init: begin(), |input: &[u8]| (TARGET.check)(input));
