#!/usr/bin/env bash
# Searches for input that a decoder fails on, with libFuzzer on stable Rust. Needs a C++ compiler.
#
#   tests/simulators/fuzz/run.sh peer_messages        ten minutes
#   tests/simulators/fuzz/run.sh peer_messages 60     one minute
#   tests/simulators/fuzz/run.sh all 60               one minute each
#   tests/simulators/fuzz/run.sh build                only build
set -euo pipefail
cd "$(dirname "$0")/../../.."

target=${1:?name a target, or all; the targets are the files in tests/simulators/fuzz/src/targets}
seconds=${2:-600}
host=$(rustc -vV | sed -n 's/^host: //p')
out=target/fuzz

# What cargo-fuzz sets, without the sanitizers, which need nightly Rust. They find errors of unsafe code, and no decoder has any.
export RUSTFLAGS="--cfg fuzzing -Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table
    -Cllvm-args=-sanitizer-coverage-trace-compares -Ccodegen-units=1"
cargo build -p fuzz --features libfuzzer --bin libfuzzer --target "$host" --target-dir "$out"
[ "$target" != build ] || exit 0

[ "$target" != all ] || target=$(cd tests/simulators/fuzz/src/targets && ls | sed -n 's/\.rs$//p' | grep -v '^mod$')
for name in $target; do
    mkdir -p "$out/corpus/$name"
    printf '\n== %s\n' "$name"
    FUZZ_TARGET=$name FUZZ_CORPUS=$out/corpus/$name "$out/$host/debug/libfuzzer" \
        -max_total_time="$seconds" -rss_limit_mb=2048 -max_len=65536 -print_final_stats=1 \
        -verbosity=0 -artifact_prefix="$out/$name-" "$out/corpus/$name"
done
