#!/usr/bin/env bash
# Builds the wheel, installs it, and tests it from outside the checkout.
#
#   crates/python/tests/run.sh DHTCTL [ARGUMENT OF PYTEST…]
#   crates/python/tests/run.sh --compile     only builds and installs it, so that a later run begins sooner
set -euo pipefail
[ "$1" = --compile ] || DHTCTL=$(realpath "$1")
cd "$(dirname "$0")/../../.."
export DHTCTL CHECKOUT=$PWD
tools=$PWD/target/python-tests
work=$(mktemp --directory)
trap 'rm -r "$work"' EXIT

[ -x "$tools/bin/pip" ] || python3 -m venv "$tools"
install() { "$tools/bin/pip" install --quiet --disable-pip-version-check "$@"; }
install maturin==1.17.3 mypy==2.5.0 eventlet gevent pytest pytest-timeout
"$tools/bin/maturin" build --quiet --locked --manifest-path crates/python/Cargo.toml --profile dev --out "$work"
install --force-reinstall "$work"/ringleader-*.whl
[ "$1" != --compile ] || exit 0

cp crates/python/tests/*.py "$work"
cd "$work"
"$tools/bin/python" -m pytest --quiet --timeout 300 "${@:2}"
