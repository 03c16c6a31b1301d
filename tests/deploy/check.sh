#!/usr/bin/env bash
# Checks everything in deploy/ except ansible/: see README.md.
#
#   tests/deploy/check.sh [DIRECTORY]    the directory with the programs; target/release by default
set -euo pipefail
directory=$(realpath --canonicalize-missing "${1:-$(dirname "$0")/../../target/release}")
cd "$(dirname "$0")/../.."
say() { printf '== %s\n' "$*"; }

say "systemd units: what they may do"
# 0 is best, 10 is worst. What is left is access to the network.
for unit in deploy/*.service; do systemd-analyze security --offline=true --threshold=15 "$unit" | tail -n 1; done

say "Kubernetes: the manifests, a real API server and a scheduler"
deploy/helm/manifests.sh --check
tests/deploy/kubernetes.py

say "alerts for several clusters"
promtool test rules tests/deploy/alerts.yml

say "the packages"
tests/deploy/packages.sh "$directory"

say "Prometheus and Grafana: all queries against a real cluster"
tests/deploy/monitoring.py "$directory/dhtctl"

say "three machines with systemd"
tests/deploy/three_machines.sh "$directory"

say "the Compose file and the Kubernetes manifests"
if command -v docker-compose > /dev/null; then docker-compose --file deploy/container/compose.yaml config --quiet; fi
tests/deploy/containers.py "$directory/dhtctl" compose
tests/deploy/containers.py "$directory/dhtctl" kubernetes

say "the chart, with Helm 4 and Helm 3"
helm_3=$PWD/target/long/helm-3
[ -x "$helm_3/bin/helm" ] ||
    micromamba create --quiet --yes --root-prefix "$PWD/target/long/mamba" --prefix "$helm_3" --channel conda-forge kubernetes-helm=3
for path in "$PATH" "$helm_3/bin:$PATH"; do
    PATH=$path tests/deploy/values.py
    PATH=$path tests/deploy/fronts.py
done
# The stories mostly wait for Kubernetes, and each run has a network of its own.
PATH=$helm_3/bin:$PATH tests/deploy/chart.py "$directory/dhtctl" 2>&1 | sed -u 's/^/Helm 3: /' &
tests/deploy/chart.py "$directory/dhtctl" 2>&1 | sed -u 's/^/Helm 4: /'
wait $!

static=target/x86_64-unknown-linux-musl/release/dhtctl
if [ -x "$static" ]; then
    say "the container image"
    tests/deploy/image.sh "$static"
else
    say "no container image: deploy/container/README.md says how to build its program"
fi
say "all of deploy/ works"
