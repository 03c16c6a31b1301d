"""Three machines for docs/operate/operations.md, with the settings of deploy/. Each has an address and a small disk of its own.

The cluster is encrypted and has users. The operator works with a token, and two machines run etcd fronts."""

import re
from pathlib import Path

from reader import ROOT, add_program

ALL = (1, 2, 3)
BOTH = "viewleader storaged"
WITH_FRONT = (1, 2)
# Starts, stops and kills the servers of the machine in $MACHINE.
SYSTEMCTL = """
cd "$MACHINE"
for server in "${@:2}"; do
    if [ "$1" != start ] && [ -e $server.pid ]; then
        kill -s $([ "$1" = kill ] && echo KILL || echo TERM) $(cat $server.pid)
        flock $server.log true
        rm $server.pid
    fi
    if [[ $1 = *start ]]; then (
        flock 1
        if [ $server = ringleader-etcd ]; then
            exec env -u DHT_IDENTITY_DIR $(cat etc/etcd.env) dhtctl etcd --listen 127.0.0.${MACHINE##*/}:2379
        fi
        exec env -u DHT_TOKEN -u DHT_LEADERS -u DHT_IDENTITY_DIR $(cat etc/join-token) dhtctl $server --config etc/$server.toml
    ) >> $server.log 2>&1 & echo $! > $server.pid; fi
done
"""


class Machines:
    def __init__(self, reader):
        self.reader = reader
        self.program = Path("bin/dhtctl").resolve()
        reader.type("mount -t tmpfs tmpfs /dev/shm")  # libfaketime leaves files there
        add_program("systemctl", SYSTEMCTL)
        reader.replacements |= {"/var/lib/ringleader": "$MACHINE/disk", "/etc/ringleader": "$MACHINE/etc"}
        for number in ALL:
            reader.type(f"ip address add 10.0.0.{number} dev lo; mkdir -p {number}/etc {number}/disk")
            reader.type(f"mount -t tmpfs -o size=1g tmpfs {number}/disk")
        reader.type("export DHT_IDENTITY_DIR=~/1/disk/identity DHT_LEADERS=10.0.0.1:39000,10.0.0.2:39000,10.0.0.3:39000")

    def on(self, numbers, commands):
        """Runs commands on these machines. The reader stays on the last one."""
        for number in numbers:
            self.reader.type(f"export MACHINE=~/{number}; {commands}")

    def destroy(self, numbers):
        self.on(numbers, f"systemctl kill {BOTH} ringleader-etcd; rm -rf ${{MACHINE:?}}/disk/*; : > /etc/ringleader/join-token")

    def admit(self, numbers):
        self.on(numbers, f'echo "DHT_TOKEN=$(dhtctl token create --join)" > /etc/ringleader/join-token; systemctl start {BOTH}')

    def create_cluster(self):
        """Replaces whatever the machines have by an empty cluster without users."""
        self.reader.type("unset DHT_TOKEN")
        self.destroy(ALL)
        for number in ALL:
            for server in BOTH.split():
                settings = (ROOT / f"deploy/{server}.toml").read_text()
                settings = re.sub(r'(?m)^((?:listen|http) = "10.0.0.|name = "leader-|zone = "rack-)1', rf"\g<1>{number}", settings)
                settings = settings.replace("/var/lib/ringleader", f"{Path.home()}/{number}/disk")
                Path(f"{number}/etc/{server}.toml").write_text(settings.replace("partitions = 256", "partitions = 16"))
        self.on([1], f"dhtctl cert init; sed -i.all /^join/d 1/etc/viewleader.toml; systemctl start {BOTH}")
        self.admit([2, 3])
        self.reader.type("mv 1/etc/viewleader.toml.all 1/etc/viewleader.toml")
        self.wait_until_whole()

    def add_users(self):
        add = "dhtctl user add {} --allow {} --output raw".format
        self.reader.type(f"export DHT_TOKEN=$({add('root', 'read,write,watch,lock,operate')})")
        self.reader.type(f"TENANT=$({add('tenant', 'read,write,watch:_etcd/{default}/')})")
        self.reader.type(f"FRONT=$({add('front', 'operate --allow read,write,watch:_etcd/')})")
        settings = "printf '%s\\n' DHT_LEADERS=$DHT_LEADERS DHT_TOKEN=$FRONT > /etc/ringleader/etcd.env"
        self.on(WITH_FRONT, f"{settings}; systemctl restart ringleader-etcd")

    def use_fronts(self, expected, new):
        """The tenant finds her last value at both fronts, and writes another."""
        etcdctl = "etcdctl --user tenant:$TENANT --command-timeout 2s --endpoints 127.0.0.{}:2379".format
        for number in WITH_FRONT:
            self.reader.until(f"echo found: $({etcdctl(number)} get last --print-value-only || echo nothing).", f"found: {expected}.")
        self.reader.type(f"{etcdctl(1)} put last {new}")

    def wait_until_whole(self):
        self.reader.until("""echo members: $(dhtctl status --output json | grep -cE '"(leader|follower)",?$')""", "members: 3")
        self.reader.until("dhtctl status | sed -n 1,4p", "Everything is all right")

    def node_of(self, number):
        return re.search(rf"(n\d+) .*10.0.0.{number}:38000", self.reader.type("dhtctl nodes"))[1]

    def let_days_pass(self, days):
        """Programs that start from now on believe that so many days have passed since the test began."""
        # Not for the whole shell: libfaketime fails in a process whose parent has loaded it and ended.
        library = self.reader.type("faketime -m now printenv LD_PRELOAD")
        clock = f"LD_PRELOAD='{library}' FAKETIME=+{days}d FAKETIME_DONT_FAKE_MONOTONIC=1"
        add_program("dhtctl", f'{clock} exec {self.program} "$@"')
