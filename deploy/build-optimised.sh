#!/usr/bin/env bash
# Builds dhtctl, storaged and viewleader with profile-guided optimisation, into target/optimised.
#
# A first build counts which code runs while a playground is under load. The compiler then uses these counts for the second
# build. deploy/README.md says what that gains.
set -euo pipefail
cd "$(dirname "$0")/.."

host=$(rustc --print host-tuple)
profdata=${LLVM_PROFDATA:-$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata}
if [[ ! -x $profdata ]]; then
    echo "$profdata is missing; run: rustup component add llvm-tools" >&2
    exit 1
fi

out=$PWD/target/optimised
work=$out/work
built=$work/$host/release
rm -rf "$work/counts" "$work/cluster" "$work"/*.profdata
mkdir -p "$work"
trap 'kill $(jobs -p) 2>/dev/null || true' EXIT

# build FLAG [CARGO ARGUMENTS]. Both builds need the same packages, or the names of their functions would differ. With --target,
# build scripts don't get the flag.
build() {
    CARGO_ENCODED_RUSTFLAGS=$1 cargo build --release --locked --target "$host" --target-dir "$work" \
        -p dhtctl -p storaged -p viewleader "${@:2}"
}

# train [PLAYGROUND FLAGS]
train() {
    local cluster=$work/cluster log=$work/playground.log workload playground
    : >"$log"
    "$built/dhtctl" playground --data-dir "$cluster" "$@" >"$log" 2>&1 &
    playground=$!
    until grep -q setr "$log"; do
        kill -0 $playground 2>/dev/null || { echo "the playground has ended; see $log" >&2; exit 1; }
        sleep 0.2
    done
    (
        # The playground says how to reach it.
        eval "$(grep -E '^ *export ' "$log")"
        for workload in put get mixed txn1 txn2; do
            "$built/dhtctl" bench $workload --seconds 3 --clients 64 --keys 10000 --value-bytes 256 >/dev/null
        done
    )
    if [[ $* != *--secure* ]] && command -v redis-benchmark >/dev/null; then
        redis-benchmark -p "$(sed -n 's/.*redis-cli -p \([0-9]*\).*/\1/p' "$log")" \
            -t set,get,incr -c 64 -n 100000 -r 10000 -d 256 >/dev/null
    fi
    # Each process writes its counts when it ends.
    kill $playground
    wait $playground
    rm -rf "$cluster"
}

command -v redis-benchmark >/dev/null || echo "redis-benchmark is missing, so Redis commands will gain less" >&2
build "-Cprofile-generate=$work/counts" --bin dhtctl
train --engine sled,redb
train --preferred-primary
train --secure

# Cargo only notices new counts if they have a new name.
profile=$work/$(date +%s).profdata
"$profdata" merge --sparse --output "$profile" "$work/counts"
build "-Cprofile-use=$profile"
install "$built"/{dhtctl,storaged,viewleader} "$out"
echo "dhtctl, storaged and viewleader are in $out"
