# What all sessions share. $dhtctl is the program, and $directory a directory that is deleted at the end.
dhtctl=$(realpath "$1")
directory=$(mktemp -d)
# Small, so that ten servers fit on a laptop and little has to move.
export DHT_SEGMENT_SIZE=4MiB DHT_PARTITIONS=64
# `add_server` puts its data here.
export XDG_STATE_HOME=$directory/state XDG_CACHE_HOME=$directory/cache

finish() {
    local code=$?
    [ "$code" = 0 ] || tail -n 40 "$directory/log" >&2 || true
    pkill -f "data-dir[= ]$directory" || true
    wait
    rm -rf "$directory"
}
trap finish EXIT

# Runs a command, and shows it.
say() { echo "+ dhtctl $*" >&2; "$dhtctl" "$@"; }

# Starts a server that ends with the session.
background() {
    echo "+ dhtctl $* &" >&2
    "$dhtctl" "$@" 2>> "$directory/log" &
}

# The output must be this.
expect() {
    local expected=$1 found
    shift
    found=$(say "$@")
    [ "$found" = "$expected" ] || { echo "expected $expected, found $found" >&2; exit 1; }
}

# The command must fail with exit code 1: not found.
fails() {
    local code=0
    say "$@" || code=$?
    [ "$code" = 1 ] || { echo "expected exit code 1, found $code" >&2; exit 1; }
}
