#!/usr/bin/env bash
# Builds the wheel, installs it, and tests it from outside the checkout.
#
#   crates/python/tests/run.sh DHTCTL [ARGUMENT OF PYTEST…]
set -euo pipefail
DHTCTL=$(realpath "$1")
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

cp crates/python/tests/*.py "$work"
cd "$work"
"$tools/bin/python" -m pytest --quiet --timeout 300 "${@:2}"
