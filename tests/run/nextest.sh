#!/usr/bin/env bash
# Runs tests of the workspace side by side, as .config/nextest.toml says. Installs nextest if it is missing.
#
#   tests/run/nextest.sh --run-ignored only                              the slow tests
#   tests/run/nextest.sh --run-ignored all --filterset 'test(undo::)'    some quick and slow ones
set -euo pipefail
cd "$(dirname "$0")/../.."
source tests/run/install.sh

if cargo nextest --version >/dev/null 2>&1; then
    :
elif command -v micromamba >/dev/null; then
    from_conda_forge cargo-nextest cargo-nextest
else
    PATH=$tools/cargo-nextest/bin:$PATH
    CARGO_TARGET_DIR=target/cargo-nextest cargo install --locked --quiet --root "$tools/cargo-nextest" cargo-nextest
fi

# Always the whole workspace: Cargo would compile all dependencies again for a part of it.
cargo nextest run --workspace --locked "$@"
# nextest hides the output of a test that passes.
grep -Eo 'skipped: \S+ needs [^<]*' "${CARGO_TARGET_DIR:-target}/nextest/${NEXTEST_PROFILE:-default}/junit.xml" || true
