#!/usr/bin/env bash
# The session from the readme of "a Chord ring": servers join through any server, a file of keys is written and read back through
# every server, and the ring shows who follows whom.
#
#   tests/processes/ancestors/chord_ring.sh path/to/dhtctl
set -euo pipefail
source "$(dirname "$0")/session.sh"

background viewleader --data-dir "$directory/viewleader" --expect-nodes 4
background storaged --leaders 127.0.0.1:39000 --listen 127.0.0.1:3000 --http 127.0.0.1:0 --data-dir "$directory/first"
for port in 3001 3002 3003; do
    background storaged --join 127.0.0.1:3000 --listen "127.0.0.1:$port" --http 127.0.0.1:0 --data-dir "$directory/$port"
done

for key in $(seq 200); do echo "put key-$key \"value $key\""; done > "$directory/input"
say batch "$directory/input" > "$directory/stored"
sed 's/^put \(key-[0-9]*\).*/get \1/' "$directory/input" > "$directory/questions"
for port in 3000 3001 3002 3003; do
    say --leaders "127.0.0.1:$port" batch "$directory/questions" --output raw > "$directory/answers"
    diff <(seq -f "value %g" 200) "$directory/answers"
done
say ring
echo "get nothing" | fails batch -
