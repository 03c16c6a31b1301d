#!/usr/bin/env bash
# Runs the commands of docs/operate/security.md on three small machines: see README.md.
#
#   tests/processes/security/three_hosts.sh [DIRECTORY]    the directory with dhtctl; target/release by default
set -euo pipefail
directory=$(realpath --canonicalize-missing "${1:-$(dirname "$0")/../../../target/release}")
cd "$(dirname "$0")/../../.."

if [ -z "${RINGLEADER_TEST_DIRECTORY:-}" ]; then
    [ "$(id -u)" = 0 ] || { echo "run this as root: it creates namespaces" >&2; exit 2; }
    for program in ip curl "$directory/dhtctl"; do
        command -v "$program" > /dev/null || { echo "missing: $program" >&2; exit 2; }
    done
    RINGLEADER_TEST_DIRECTORY=$(mktemp -d)
    export RINGLEADER_TEST_DIRECTORY
    trap 'rm -rf "$RINGLEADER_TEST_DIRECTORY"' EXIT
    # All processes end with the first one of the namespace.
    unshare --mount --net --pid --fork --kill-child --mount-proc "$0" "$directory"
    exit
fi

work=$RINGLEADER_TEST_DIRECTORY
say() { printf '%4d s  %s\n' "$SECONDS" "$*"; }
fail() { say "$*" >&2; tail -n 15 "$work"/10.0.0.?.log >&2; exit 1; }

# `ip netns` keeps its names there.
mount -t tmpfs tmpfs /run
ip link add cluster type bridge
ip address add 10.0.0.254/24 dev cluster
ip link set cluster up
ip link set lo up
mkdir "$work/bin"
ln -s "$directory/dhtctl" "$work/bin/dhtctl"
# The machines share their disk, so copying a file to another one is simple.
printf '#!/bin/sh\ncp "$1" "%s/${2%%:}/"\n' "$work" > "$work/bin/scp"
chmod +x "$work/bin/scp"

# Runs commands on one of the machines.
on() {
    ip netns exec "$1" env -i HOME="$work/$1" PATH="$work/bin:$PATH" bash -euc "cd; $2"
}

for host in 10.0.0.1 10.0.0.2 10.0.0.3; do
    number=${host##*.}
    ip netns add "$host"
    ip link add "host$number" master cluster type veth peer name eth0 netns "$host"
    ip link set "host$number" up
    ip -n "$host" address add "$host/24" dev eth0
    ip -n "$host" link set eth0 up
    ip -n "$host" link set lo up
    mkdir "$work/$host"
done

# The commands for one machine: those in the block after its comment.
commands() { awk -v "begin=<!-- run on $1 -->" '$0 == begin { found = 1; next } found && /^```$/ { exit } found && !/^```/' docs/operate/security.md; }

count=0
for host in 10.0.0.1 10.0.0.2 10.0.0.3; do
    lines=$(commands "$host")
    [ -n "$lines" ] || fail "docs/operate/security.md has no commands for $host"
    count=$((count + $(wc -l <<< "$lines")))
    on "$host" "$lines" > "$work/$host.log" 2>&1 || fail "the commands on $host have failed"
done
[ "$count" -le 10 ] || fail "docs/operate/security.md needs $count commands, more than ten"
say "$count commands have started the cluster"

status() { on 10.0.0.1 "dhtctl --leaders 10.0.0.1:39000 status --output json" 2> /dev/null || true; }
is_ready() {
    local now; now=$(status)
    [ "$(grep -c '"alive": true' <<< "$now")" = 3 ] && [ "$(grep -cE '"role": "(leader|follower)"' <<< "$now")" = 3 ]
}
until is_ready; do
    [ "$SECONDS" -lt 60 ] || fail "the cluster is not ready: $(status)"
    sleep 0.2
done
on 10.0.0.1 "export DHT_LEADERS=10.0.0.1:39000; dhtctl setr hello world; [ \"\$(dhtctl getr hello)\" = world ]" ||
    fail "can't write and read"
say "three viewleaders and three storage nodes serve"

for port in 38000 39000; do
    # A call in plain text only learns that it needs encryption.
    plain=$(curl --silent --max-time 2 --http2-prior-knowledge --include --header 'content-type: application/grpc' \
        --data-binary '' "http://10.0.0.2:$port/ringleader.v1.Leaders/Status" || true)
    grep --quiet -E 'grpc-message: .*this(%20| )port(%20| )is(%20| )encrypted' <<< "$plain" ||
        fail "port $port does not refuse a call in plain text: $plain"
    refused=$(curl --silent --max-time 2 --insecure --include --header 'content-type: application/grpc' \
        --data-binary '' "https://10.0.0.2:$port/ringleader.v1.Leaders/Status" || true)
    grep --quiet 'grpc-status: 7' <<< "$refused" || fail "port $port answers to strangers: $refused"
done
say "nobody gets in without a certificate"
