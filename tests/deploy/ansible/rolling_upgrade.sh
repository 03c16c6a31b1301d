#!/usr/bin/env bash
# Installs a cluster with deploy/ansible on three small machines, and upgrades it, repairs it, and adds and removes a host, all
# under load. No request may fail, and every acknowledged write must be there.
#
#   tests/deploy/ansible/rolling_upgrade.sh [DIRECTORY]    the directory with the programs; target/release by default
#
# Needs root, systemd, ansible-core, openssh-server and iproute2. The machines are namespaces (see host.sh) on a network of
# their own, so nothing on this machine changes. They end with this script, however it ends.
set -euo pipefail
directory=$(realpath --canonicalize-missing "${1:-$(dirname "$0")/../../../target/release}")
cd "$(dirname "$0")/../../.."

if [ -z "${RINGLEADER_TEST_DIRECTORY:-}" ]; then
    [ "$(id -u)" = 0 ] || { echo "run this as root: it creates namespaces" >&2; exit 2; }
    missing=
    for program in ansible-playbook /usr/sbin/sshd ip strip /usr/lib/systemd/systemd "$directory"/{viewleader,storaged,dhtctl}; do
        command -v "$program" >/dev/null || missing+=" $program"
    done
    if [ -n "$missing" ]; then
        echo "missing:$missing. On Debian: apt-get install ansible-core openssh-server iproute2 binutils systemd;" \
            "then: cargo build --release --workspace" >&2
        exit 2
    fi

    RINGLEADER_TEST_DIRECTORY=$(mktemp -d)
    cgroups=$(findmnt --noheadings --first-only --output TARGET --types cgroup2)/${RINGLEADER_TEST_DIRECTORY##*/}
    export RINGLEADER_TEST_DIRECTORY
    mkdir "$cgroups"
    finish() {
        trap '' INT TERM HUP
        # The first process of a namespace takes all others with it.
        kill -KILL "$inside" 2>/dev/null || true
        wait "$inside" 2>/dev/null || true
        for _ in $(seq 50); do
            find "$cgroups" -depth -type d -exec rmdir {} + 2>/dev/null && break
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
# For ansible's and dhtctl's own files.
export HOME=$work XDG_CACHE_HOME=$work/cache ANSIBLE_CONFIG=$PWD/deploy/ansible/ansible.cfg
export DHT_LEADERS=10.0.0.1:39000,10.0.0.2:39000,10.0.0.3:39000

declare -A machines

say() { printf '%4d s  %s\n' "$SECONDS" "$*"; }
fail() { say "$*" >&2; exit 1; }

# Starts the machine 10.0.0.N.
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
    machines[$1]=$!
}

# Writes hosts.yml. Arguments: the storage nodes.
write_hosts() {
    cat > "$work/hosts.yml" <<END
all:
  vars:
    ansible_user: root
    ansible_ssh_private_key_file: $work/key
    ansible_ssh_common_args: -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=ERROR
viewleader:
  hosts: { 10.0.0.1: , 10.0.0.2: , 10.0.0.3: }
storaged:
  hosts: { $(printf '10.0.0.%s: , ' "$@") }
END
}

ansible_log=$work/ansible.log
playbook() { ansible-playbook -i "$work/hosts.yml" "deploy/ansible/$1.yml" "${@:2}" > "$ansible_log" 2>&1; }
must() { playbook "$@" || { tail -n 60 "$ansible_log" >&2; fail "the playbook failed: $*"; }; }

# One client that stays connected, with many requests in flight.
requests() {
    local number=0
    until [ -e "$work/stop" ]; do
        for _ in $(seq 20); do
            number=$((number + 1))
            printf 'put key-%d %d\nget key-%d\n' $number $number $number
        done
        sleep 0.1
    done
}
load() { requests | tee "$work/requests" | "$directory/dhtctl" batch - > "$work/answers" 2> "$work/failures"; }

# A new client for each request.
short_load() {
    local number=0 slowest=0 start time
    until [ -e "$work/stop" ]; do
        number=$((number + 1)) start=${EPOCHREALTIME/./}
        "$directory/dhtctl" setr clock $number > /dev/null
        [ "$("$directory/dhtctl" getr clock)" = $number ]
        time=$(((${EPOCHREALTIME/./} - start) / 1000))
        slowest=$((time > slowest ? time : slowest))
        sleep 0.3
    done
    say "$number times, a new client wrote and read a key; the slowest needed $slowest ms"
}

# Each server must run the program that is installed.
check_programs() {
    ansible -i "$work/hosts.yml" "$1" -m shell \
        -a "cmp /proc/\$(systemctl show --value --property=MainPID $1)/exe /usr/local/bin/$1" > "$ansible_log" 2>&1 ||
        { cat "$ansible_log" >&2; fail "a $1 runs an old program"; }
}

# `ip netns` keeps its names there.
mount -t tmpfs tmpfs /run
ip link add cluster type bridge
ip address add 10.0.0.254/24 dev cluster
ip link set cluster up
ip link set lo up
ssh-keygen -q -t ed25519 -N '' -f "$work/key"
for host in 1 2 3 4; do start_host $host; done
mkdir "$work"/{first,second,broken}
for program in viewleader storaged dhtctl; do
    strip -o "$work/first/$program" "$directory/$program"
    # As good as another build.
    { cat "$work/first/$program"; echo; } > "$work/second/$program"
    chmod +x "$work/second/$program"
done
for host in 1 2 3 4; do
    until (: < "/dev/tcp/10.0.0.$host/22") 2>/dev/null; do
        kill -0 "${machines[$host]}" 2>/dev/null || { cat "$work/host$host.log" >&2; fail "host $host has ended"; }
        sleep 0.1
    done
done
say "four machines run, each with its own systemd and sshd"

write_hosts 1 2 3
must site -e "programs=$work/first"
status=0
"$directory/dhtctl" setr open yes 2> /dev/null || status=$?
[ $status = 5 ] || fail "a client without credentials has ended with $status"
add_user="dhtctl-as-server --leaders $DHT_LEADERS user add root --allow read,write,watch,lock,operate --output raw"
DHT_TOKEN=$(ansible -i "$work/hosts.yml" 10.0.0.2 -m command -a "$add_user" | grep ^rl_)
export DHT_TOKEN
say "installed on three hosts, and closed to clients without credentials"
must site -e "programs=$work/first"
grep --quiet 'changed=[1-9]' "$ansible_log" && { cat "$ansible_log" >&2; fail "a second run has changed something"; }
say "a second run changes nothing"

load & load=$!
short_load & short_load=$!
must site -e "programs=$work/second"
check_programs viewleader
check_programs storaged
say "upgraded all hosts"

cp "$work/second"/{viewleader,dhtctl} "$work/broken/"
# It fails late, so that systemd mostly calls it active.
printf '#!/bin/sh\nsleep 4\necho "this version does not start"\nexit 1\n' > "$work/broken/storaged"
if playbook site -e "programs=$work/broken"; then fail "an upgrade to a broken version has succeeded"; fi
grep --quiet "The upgrade stopped at storaged on 10.0.0.1" "$ansible_log" || { cat "$ansible_log" >&2; fail "another error"; }
grep --quiet "this version does not start" "$ansible_log" || { cat "$ansible_log" >&2; fail "no reason is given"; }
alive=$("$directory/dhtctl" status --output json | grep --count '"alive": true')
[ "$alive" = 2 ] || fail "the upgrade to a broken version has left $alive storage nodes"
say "an upgrade to a broken version stops at the first host"
must site -e "programs=$work/second"
say "the good version repairs it"

write_hosts 1 2 3 4
must site -e "programs=$work/second"
[ "$("$directory/dhtctl" nodes --output raw | wc -l)" = 4 ] || fail "the new host has no storage node"
say "added a host"
must remove --limit 10.0.0.4
[ "$("$directory/dhtctl" nodes --output raw | wc -l)" = 3 ] || fail "the removed host is still there"
say "removed it again"

touch "$work/stop"
wait $short_load || fail "a request of a new client has failed"
wait $load || { cat "$work/failures" >&2; fail "a request has failed"; }
sed 's/^put \(.*\) .*/stored \1/; s/^get key-\(.*\)/key-\1 = \1/' "$work/requests" > "$work/expected"
diff "$work/expected" "$work/answers" | head >&2
cmp "$work/expected" "$work/answers"
grep ^get "$work/requests" | "$directory/dhtctl" batch - > "$work/found"
diff <(grep = "$work/expected") "$work/found" > "$work/missing" || { head "$work/missing" >&2; fail "writes are missing"; }
say "no request has failed, and all $(wc -l < "$work/found") writes are there"

# The playbook of release 0.7 has installed such clusters without being asked.
unset DHT_TOKEN
export DHT_LEADERS=10.0.0.4:39000
sed -i '/^  hosts:/s/{.*}/{ 10.0.0.4: }/' "$work/hosts.yml"
must site -e "programs=$work/first" -e insecure=true
"$directory/dhtctl" setr open yes > /dev/null
must site -e "programs=$work/second"
check_programs storaged
[ "$("$directory/dhtctl" getr open)" = yes ] || fail "an upgrade has cut off the clients of a cluster without encryption"
say "a cluster without encryption is installed on request, and stays so"
