#!/usr/bin/env bash
# The session from the readme of "a sharded store over HTTP", with curl: three nodes share the keys, then five, then three again.
#
#   tests/processes/ancestors/sharded_http_store.sh path/to/dhtctl
set -euo pipefail
source "$(dirname "$0")/session.sh"
command -v curl > /dev/null || { echo "curl is missing; install it: apt install curl" >&2; exit 1; }

# Sends a request, and shows the answer. It must contain the first argument.
ask() {
    local expected=$1 method=$2 url=$3 body=${4:-'{"causal-context": {}}'} answer
    echo "+ curl -X $method -d '$body' $url" >&2
    answer=$(curl --silent --show-error --request "$method" --data "$body" "$url")
    echo "$answer"
    case $answer in *"$expected"*) ;; *) echo "expected $expected" >&2; exit 1 ;; esac
}

declare -A process_of

# Starts the node with this ADDRESS, as the old system called it.
node() {
    background storaged --http "$1" --listen "127.0.0.1:$((${1#*:} + 24200))" --data-dir "$directory/$1"
    process_of[$1]=$!
}

# Waits until a node serves requests.
ready() {
    until curl --silent --fail --output /dev/null "$1/readyz"; do
        kill -0 "${process_of[$1]}" || { echo "the node $1 has ended" >&2; exit 1; }
        sleep 0.02
    done
}

# The sum of all key counts in the answer.
sum() { grep -o '"key-count":[0-9]*' | awk -F: '{ sum += $2 } END { print sum }'; }

REPL_FACTOR=2
VIEW=127.0.0.1:13800,127.0.0.1:13801,127.0.0.1:13802
background viewleader --data-dir "$directory/viewleader" --expect-nodes 3 --replication "$REPL_FACTOR"
for address in ${VIEW//,/ }; do node "$address"; done
for address in ${VIEW//,/ }; do ready "$address"; done

ask '"replaced":false' PUT 127.0.0.1:13800/kvs/keys/sampleKey '{"value": "sampleValue", "causal-context": {}}'
ask '"replaced":true' PUT 127.0.0.1:13801/kvs/keys/sampleKey '{"value": "newValue", "causal-context": {}}'
ask '"value":"newValue"' GET 127.0.0.1:13802/kvs/keys/sampleKey
ask 'Key does not exist' GET 127.0.0.1:13802/kvs/keys/otherKey
for key in $(seq 99); do
    ask 'Added successfully' PUT "127.0.0.1:1380$((key % 3))/kvs/keys/key-$key" "{\"value\": \"$key\"}" > "$directory/answer"
done
ask 'Shard membership retrieved successfully' GET 127.0.0.1:13800/kvs/shards
ask '"replicas":["127.0.0.1:1380' GET 127.0.0.1:13800/kvs/shards/0

for address in 127.0.0.1:13803 127.0.0.1:13804; do
    node "$address"
    ready "$address"
done
ask 'View change successful' PUT 127.0.0.1:13800/kvs/view-change "{\"view\": \"$VIEW,127.0.0.1:13803,127.0.0.1:13804\"}" \
    > "$directory/five"
[ "$(sum < "$directory/five")" = 200 ]
ask '"value":"77"' GET 127.0.0.1:13804/kvs/keys/key-77

# The node that is asked leaves itself.
ask 'View change successful' PUT 127.0.0.1:13804/kvs/view-change "{\"view\": \"$VIEW\", \"repl-factor\": 3}" > "$directory/three"
[ "$(sum < "$directory/three")" = 300 ]
ask '"key-count":0' GET 127.0.0.1:13804/kvs/key-count
ask '"key-count":100' GET 127.0.0.1:13800/kvs/key-count
for key in $(seq 99); do
    ask "\"value\":\"$key\"" GET "127.0.0.1:1380$((key % 5))/kvs/keys/key-$key" > "$directory/answer"
done
ask 'no storage node has the HTTP address' PUT 127.0.0.1:13800/kvs/view-change '{"view": "127.0.0.1:9"}'
ask 'Deleted successfully' DELETE 127.0.0.1:13803/kvs/keys/sampleKey
