#!/usr/bin/env bash
# Runs tests at length, installs what they need, and ends at the first failure. qualify.py runs all suites, and writes a report.
# These suites repeat the same seeds, and are kept short. soak.py tries new ones.
#
#   tests/run/long.sh sim bugs     these suites
#   tests/run/long.sh              all suites
#   tests/run/long.sh --list       their names, and what they try
set -euo pipefail
cd "$(dirname "$0")/../.."

source tests/run/install.sh

LAST_RELEASE=a02ca541
FIVE_MINUTES=(--seeds 0..1000000 --minutes 5)
# The tests that RINGLEADER_LONG_TESTS changes, apart from those of the suites budget and etcd. The gate has run the others.
LONGER='package(e2e) & test(/^(bank_transfers|engines|locks_and_leases|node_changes|watches_and_scans)::/)'

# Each branch below has its name and its description on one line. The gate includes the slow tests.
list() { sed -nE '/^ +slow\)/d; s/^ +([a-z0-9-]+)\) # (.*)/\1\t\2/p' tests/run/long.sh; }

suites=("$@")
[ $# -gt 0 ] || mapfile -t suites < <(list | cut -f 1)
[ "${1:-}" != --list ] || { list; exit; }

run() { printf '\n== %s\n' "$*"; "$@"; }

# Cargo compiles all dependencies again for another choice of packages. So the suites share these three builds.
build_release() { run cargo build --release --locked -p dhtctl -p viewleader -p storaged; }
# tester PROGRAM ARGUMENT…: a simulator, the model checker or the chaos harness.
tester() { run cargo build-testers --release; run "target/release/$1" "${@:2}"; }
# tests FILTERSET ARGUMENT…: quick and slow tests of the gate's build.
tests() { run tests/run/nextest.sh --run-ignored all --filterset "$@"; }

for suite in "${suites[@]}"; do
    install_for "$suite"
    case $suite in
        gate) # format, lints, the quick and the slow tests, the names and data of all releases, and the dependency rules
            run .ci/run ;;
        slow) # the slow tests of the gate
            run tests/run/nextest.sh --run-ignored only ;;
        sim) # five minutes of the simulator, and a crash at every kind of output
            tester sim "${FIVE_MINUTES[@]}"
            tester sim matrix ;;
        availability) # five minutes of the simulator's runs with many nodes, with judges of waiting times and of the status
            tester sim --scenario availability "${FIVE_MINUTES[@]}" ;;
        service-sim) # the backup, restore and the etcd fronts on simulated time, with 800 and 500 seeds
            tester service-sim backup --seeds 0..800
            tester service-sim fronts --seeds 0..500 ;;
        clients) # the client library on a simulated network, for five minutes, and with 10,000 locks
            tester client-sim "${FIVE_MINUTES[@]}"
            tester client-sim --story throng --seeds 0..4 ;;
        model) # all states of the small and the large worlds
            tester model --large ;;
        viewleaders) # openraft, gRPC and the log on a simulated network, with 10 more seeds than the gate
            SIMULATED_SEEDS=2..12 tests 'package(viewleader) & test(simulated_network::faults)' ;;
        check) # our checker compared with another implementation
            run cargo test -p check --features porcupine ;;
        fuzz) # damaged input for every decoder, ten seconds each
            run tests/simulators/fuzz/run.sh all 10 ;;
        bugs) # every bug of the catalogue
            run cargo build --workspace --locked --bin catalogue --example bench
            run target/debug/catalogue ;;
        e2e) # more transfers and more data than the gate
            RINGLEADER_LONG_TESTS=1 tests "$LONGER" ;;
        budget) # 2 GB through a front, within the memory of each process; needs 4 GiB of memory and 25 GB of disk
            build_release
            E2E_DHTCTL=$PWD/target/release/dhtctl RINGLEADER_LONG_TESTS=1 tests 'package(e2e) & test(budgets::)' --no-capture ;;
        aging) # nine rounds in which keys, leases, locks, watches, clients, users, tenants and nodes come and go, and no cost may keep rising
            build_release
            run crates/python/tests/run.sh --compile
            run target/python-tests/bin/python -B tests/processes/aging/run.py target/release/dhtctl ;;
        spread) # one storage node, then ten, then one
            run tests/processes/e2e/one_node_to_ten_and_back.sh ;;
        outage) # idle watchers through a network outage of two minutes; needs root
            run cargo quick-build --locked
            run tests/processes/e2e/network_outage.sh target/debug/dhtctl ;;
        security) # the commands of docs/operate/security.md on three network namespaces; needs root
            build_release
            run tests/processes/security/three_hosts.sh ;;
        redis) # programs, replies compared with those of Redis, and the test suites of redis-py and fakeredis
            run cargo quick-build --locked
            run tests/foreign/redis/programs.sh
            run tests/foreign/redis/compare.py "$RANDOM" 10000
            run tests/foreign/redis/run.py ;;
        etcd) # Kubernetes, Patroni and clients, and answers compared with those of etcd
            build_release
            run env DHTCTL=target/release/dhtctl RINGLEADER_LONG_TESTS=1 tests/foreign/etcd/programs.sh
            RINGLEADER_LONG_TESTS=1 tests 'package(e2e) & test(etcd::same_answers::)' ;;
        bucket) # a continuous backup into SeaweedFS
            build_release
            run tests/foreign/bucket/run.py target/release/dhtctl ;;
        book) # every command of the README and the book; needs root
            run cargo build --locked -p dhtctl --features opentelemetry
            run tests/processes/book/run.py target/debug/dhtctl ;;
        upgrade) # from the last release and back to it under load, and the rise of the protocol level
            build_release
            run tests/processes/upgrade/run.py "$LAST_RELEASE"
            run tests/processes/upgrade/fronts.py "$LAST_RELEASE"
            run tests/processes/upgrade/viewleaders.py "$LAST_RELEASE"
            run tests/processes/upgrade/early.py "$LAST_RELEASE" ;;
        power) # 150 power cuts under load, with both engines
            tester dht-chaos run --rapid --rounds 50 --faults power-one,power-majority,power-all \
                --nodes 3 --engine sled,redb --workloads bulk,sets ;;
        chaos) # real processes, four minutes of faults for all workloads with delay between zones, and ten for each half of them
            tester dht-chaos run --minutes 4 --zones 3 --zone-delay 6 --floor 10
            # All workloads at once saturate two slow cores. Each write then takes over 100 ms, and one at an etcd front may need thirty.
            tester dht-chaos run --minutes 10 --workloads lists,bank,redis,appends,ttls,http,backup,bulk
            tester dht-chaos run --minutes 10 --workloads etcd,registers,counters,sets,locks,watches,bulk ;;
        zones) # real processes in three zones, which die while groups merge and split; needs root
            # Two cores can't run 15 servers with the usual load, or with proxies: those would delay all messages by half a second.
            tester dht-chaos run --minutes 5 --netns --nodes 12 --zones 3 --partitions 32 --clients 1 \
                --workloads registers,sets,bank,locks,watches,bulk --faults zones,kill,members ;;
        planner) # 2,000 random histories of joins, drains, deaths and weights, and the time of a plan for 300 nodes
            PROPTEST_CASES=2000 tests 'package(viewcore) & test(layout::)'
            run cargo run --release -p viewcore --example planning_speed ;;
        ansible) # installing and upgrading hosts over ssh; needs root
            build_release
            run tests/deploy/ansible/rolling_upgrade.sh ;;
        deploy) # packages, systemd, containers, Kubernetes, the chart and the alerts; needs root
            build_release
            run tests/deploy/check.sh ;;
        *) echo "unknown suite: $suite" >&2; exit 2 ;;
    esac
done
