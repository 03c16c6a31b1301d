#!/usr/bin/env bash
# Follows "Three machines" in deploy/README.md on three small machines with systemd: see README.md.
#
#   tests/deploy/three_machines.sh [DIRECTORY]    the directory with the programs; target/release by default
set -euo pipefail
directory=$(realpath --canonicalize-missing "${1:-$(dirname "$0")/../../target/release}")
cd "$(dirname "$0")/../.."

if [ -z "${RINGLEADER_TEST_DIRECTORY:-}" ]; then
    [ "$(id -u)" = 0 ] || { echo "run this as root: it creates namespaces" >&2; exit 2; }
    for program in ip strip ssh-keygen nsenter /usr/lib/systemd/systemd "$directory"/{viewleader,storaged,dhtctl}; do
        command -v "$program" > /dev/null || { echo "missing: $program" >&2; exit 2; }
    done
    RINGLEADER_TEST_DIRECTORY=$(mktemp -d)
    cgroups=$(findmnt --noheadings --first-only --output TARGET --types cgroup2)/${RINGLEADER_TEST_DIRECTORY##*/}
    export RINGLEADER_TEST_DIRECTORY
    mkdir "$cgroups"
    finish() {
        trap '' INT TERM HUP
        # The first process of a namespace takes all others with it.
        kill -KILL "$inside" 2> /dev/null || true
        wait "$inside" 2> /dev/null || true
        for _ in $(seq 50); do
            find "$cgroups" -depth -type d -exec rmdir {} + 2> /dev/null && break
            sleep 0.1
        done
        rm -rf "$RINGLEADER_TEST_DIRECTORY"
    }
    setpriv --pdeathsig KILL \
        unshare --mount --net --pid --fork --kill-child --mount-proc "$0" "$directory" "$cgroups" &
    inside=$!
    trap finish EXIT
    trap 'exit 130' INT TERM HUP
    wait "$inside"
    exit
fi

work=$RINGLEADER_TEST_DIRECTORY
cgroups=$2
say() { printf '%4d s  %s\n' "$SECONDS" "$*"; }
fail() {
    say "$*" >&2
    for number in 1 2 3; do
        echo "--- machine $number" >&2
        on "$number" "tail -n 5 /var/log/{viewleader,storaged}.log" >&2 || true
    done
    exit 1
}

mount -t tmpfs tmpfs /run
ip link add cluster type bridge
ip link set cluster up
ssh-keygen -q -t ed25519 -N '' -f "$work/key"
mkdir -p "$work"/files/{usr/local/bin,etc/systemd/system,etc/ringleader}
for program in viewleader storaged dhtctl; do strip -o "$work/files/usr/local/bin/$program" "$directory/$program"; done
cp deploy/*.service "$work/files/etc/systemd/system"
for server in viewleader storaged; do
    mkdir "$work/files/etc/systemd/system/$server.service.d"
    printf '[Service]\nStandardError=append:/var/log/%s.log\n' $server > "$work/files/etc/systemd/system/$server.service.d/log.conf"
done

declare -A machines
# Runs a command on the machine 10.0.0.N.
on() { nsenter --target "${machines[$1]}" --all env HOME=/root bash -euc "cd; $2"; }

start_host() {
    ip netns add "host$1"
    ip link add "host$1" master cluster type veth peer name eth0 netns "host$1"
    ip link set "host$1" up
    ip -n "host$1" address add "10.0.0.$1/24" dev eth0
    ip -n "host$1" link set eth0 up
    ip -n "host$1" link set lo up
    mkdir "$cgroups/host$1" "$work/host$1"
    (
        echo "$BASHPID" > "$cgroups/host$1/cgroup.procs"
        exec ip netns exec "host$1" unshare --mount --pid --uts --ipc --cgroup --fork --kill-child \
            tests/deploy/ansible/host.sh "$work/host$1" "$work/key.pub" > "$work/host$1.log" 2>&1
    ) &
    local unshare=$!
    until machines[$1]=$(pgrep --parent "$unshare") && on "$1" "systemctl is-active --quiet multi-user.target" 2> /dev/null; do
        [ "$SECONDS" -lt 60 ] || { tail "$work/host$1.log" >&2; exit 1; }
        sleep 0.2
    done
    for server in viewleader storaged; do
        sed -e "s/\(listen\|http\) = \"10.0.0.1/\1 = \"10.0.0.$1/" -e "s/leader-1/leader-$1/" \
            "deploy/$server.toml" > "$work/files/etc/ringleader/$server.toml"
    done
    tar --create --directory "$work/files" . | on "$1" "tar --extract --no-same-owner --directory /; systemctl daemon-reload"
}
for number in 1 2 3; do start_host "$number"; done
say "three machines run"

# The commands for a machine: those in the block after its comment.
commands() {
    awk -v "begin=<!-- run on $1 -->" '
        index($0, begin) { found = 1; next }
        found && /^ *```$/ { exit }
        found && !/^ *```/' deploy/README.md
}
on 1 "$(commands "the first machine")" > "$work/commands.log" 2>&1 || { cat "$work/commands.log" >&2; fail "the first machine has failed"; }
for number in 2 3; do
    on 1 "cat join-token" | on "$number" "umask 077; cat > /etc/ringleader/join-token"
    on "$number" "$(commands "the others")" 2> /dev/null || fail "machine $number has failed"
done

client="export DHT_IDENTITY_DIR=/var/lib/ringleader/identity DHT_LEADERS=10.0.0.1:39000,10.0.0.2:39000,10.0.0.3:39000"
is_ready() {
    local now; now=$(on 1 "$client; dhtctl status --output json" 2> /dev/null || true)
    [ "$(grep -c '"alive": true' <<< "$now")" = 3 ] && [ "$(grep -cE '"role": "(leader|follower)"' <<< "$now")" = 3 ]
}
until is_ready; do
    [ "$SECONDS" -lt 60 ] || fail "the cluster is not ready: $(on 1 "$client; dhtctl status" 2>&1 || true)"
    sleep 0.5
done
on 1 "$client; dhtctl setr hello world" > /dev/null
say "the cluster serves"

# With the settings of later starts, and without the token.
for number in 1 2 3; do
    on "$number" "rm -f /etc/ringleader/join-token; systemctl restart viewleader storaged"
done
until is_ready; do
    [ "$SECONDS" -lt 90 ] || fail "the cluster does not return after a restart"
    sleep 0.5
done
[ "$(on 2 "DHT_IDENTITY_DIR=/nowhere; curl --silent --insecure https://10.0.0.2:13800/livez")" = ok ] || fail "HTTP does not answer"
[ "$(on 1 "$client; dhtctl getr hello")" = world ] || fail "the key is gone"
on 1 "systemctl is-active viewleader storaged" > /dev/null || fail "a server has ended"
say "everything is there after a restart"
