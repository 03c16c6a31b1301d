#!/usr/bin/env bash
# Cuts idle watchers of the HTTP, Redis and etcd ports off for two minutes. They send no probes, and must get the next change all the same.
# Needs root, curl and nft: network_outage.sh DHTCTL
set -euo pipefail
[ -n "${IN_OWN_NETWORK:-}" ] || IN_OWN_NETWORK=1 exec unshare --net "$0" "$@"
ip link set lo up

dhtctl=$1
work=$(mktemp -d)
finish() {
    status=$?
    jobs -p | xargs kill 2>/dev/null || true
    wait
    if [ "$status" -eq 0 ]; then rm -rf "$work"; else echo "failed; the logs are in $work" >&2; fi
}
trap finish EXIT

# within SECONDS COMMAND…
within() {
    local end=$((SECONDS + $1))
    until "${@:2}" >/dev/null 2>&1; do
        [ "$SECONDS" -lt "$end" ] || { echo "still failing after $1 s: ${*:2}" >&2; return 1; }
        sleep 1
    done
}

DHT_PARTITIONS=4 "$dhtctl" playground --leaders 1 --storage 1 --etcd --port-base 26000 --data-dir "$work/cluster" >"$work/log" 2>&1 &

# The key is `k`, which is `aw==` in base64.
write() {
    curl -sf -X PUT -d "{\"value\": \"$1\"}" localhost:26300/kvs/keys/k &&
        curl -sf -d "{\"key\": \"aw==\", \"value\": \"$(printf %s "$1" | base64)\"}" localhost:26500/v3/kv/put
}
all_heard() { grep -q "$1" "$work/http" && grep -q "$(printf %s "$1" | base64)" "$work/etcd" && grep -q '^set' "$work/redis"; }
writes_are_heard() { write "$1" && all_heard "$1"; }
within 120 write first

curl -sN --no-keepalive 'localhost:26300/kvs/watch?key=k' >"$work/http" &
curl -sN --no-keepalive --http2-prior-knowledge -d '{"create_request": {"key": "aw=="}}' localhost:26500/v3/watch >"$work/etcd" &
exec 3<>/dev/tcp/127.0.0.1/26400
printf 'SUBSCRIBE __keyspace@0__:k\r\n' >&3
cat <&3 >>"$work/redis" &
within 60 writes_are_heard before

# Long enough that a ping after a minute of silence would fall into the start of the outage.
sleep 55
ports='{ 26300, 26400, 26500 }'
nft "table inet cut { chain in { type filter hook input priority 0; tcp dport $ports drop; tcp sport $ports drop; }; }"
sleep 120
nft delete table inet cut

: >"$work/redis"
within 150 writes_are_heard after
echo "all three watchers have survived the outage"
