#!/usr/bin/env bash
# The session from the readme of "a main server and clients": one main server, ten servers, 301 keys, and servers that leave and
# join. There are no pauses, and every search must find everything.
#
#   tests/processes/ancestors/main_server.sh path/to/dhtctl
set -euo pipefail
source "$(dirname "$0")/session.sh"

# Ten nodes of a debug build take both cores while they join. Beside another test, a request then waits for more than the usual 10 s.
export DHT_TIMEOUT=60s

background viewleader --data-dir "$directory/main"
background storaged --count 10 --listen 127.0.0.1:3000 --data-dir "$directory/servers"

say range_insert 300
say range_search 300
say rm_server 3002
say range_search 300
say rm_server 3003
say rm_server 3007
say range_search 300
say add_server 3002
say add_server 3456
say range_search 300

say insert hello world
expect world search hello
say delete hello
fails search hello
fails range_search 301
