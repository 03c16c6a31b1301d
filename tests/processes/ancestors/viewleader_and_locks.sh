#!/usr/bin/env bash
# The session from the readme of "viewleader, servers and locks": each server has a memory of its own, locks are granted to one
# client at a time, and keys are on three servers.
#
#   tests/processes/ancestors/viewleader_and_locks.sh path/to/dhtctl
set -euo pipefail
source "$(dirname "$0")/session.sh"

background viewleader --data-dir "$directory/viewleader"
background storaged --count 4 --data-dir "$directory/servers"
say setr name everywhere
say query_servers

say --server 127.0.0.1:38001 print "two  spaces" and more
say --server 127.0.0.1:38001 set name here
expect here --server 127.0.0.1:38001 get name
fails --server 127.0.0.1:38002 get name
expect "name	here" --server 127.0.0.1:38001 query_all_keys
expect everywhere getr name

say lock_get jobs ann
if say lock_get jobs bob --try; then exit 1; fi
if say lock_release jobs bob; then exit 1; fi
say lock_release jobs ann
say lock_get jobs bob
grep -q "two  spaces and more" "$directory/log"
