#!/usr/bin/env bash
# The session from the readme of "the same with distributed commit": all servers of a write agree, or it does not happen. More than
# three servers work, and a dead one disturbs nobody.
#
#   tests/processes/ancestors/distributed_commit.sh path/to/dhtctl
set -euo pipefail
source "$(dirname "$0")/session.sh"

background viewleader --data-dir "$directory/viewleader" --expect-nodes 5
for port in 38000 38001 38002 38003 38004; do
    background storaged --listen "127.0.0.1:$port" --http 127.0.0.1:0 --data-dir "$directory/$port"
done
last=$!
for key in $(seq 100); do echo "put key-$key $key"; done | say batch - > "$directory/stored"
say query_servers

# These keys are on several servers. One refusal is enough.
fails txn - <<END
if  key-1 = 1
if  key-2 absent
set key-1 changed
set key-3 changed
END
fails setr key-3 changed --if-value 4
expect 1 getr key-1
expect 3 getr key-3
say txn - <<END
if  key-1 = 1
if  key-2 = 2
set key-1 one
set key-2 two
END
expect two getr key-2

# A server dies, and the others exchange its data.
kill -9 "$last"
say setr key-3 three
say rm_server 38004
say add_server 38005
for key in $(seq 100); do echo "get key-$key"; done | say batch - --output raw > "$directory/answers"
diff <(echo one; echo two; echo three; seq 4 100) "$directory/answers"
