"""How to follow each page: what it takes for granted, and what stands in for its example addresses."""

import re

import workers
from machines import ALL, WITH_FRONT, Machines
from reader import ROOT


def readme(reader):
    # The program under test stands in for the one that cargo builds.
    reader.replacements = {
        "cargo quick-build && target/debug/dhtctl": "dhtctl",
        "cargo test --workspace": "",
    }
    reader.type("dhtctl getr hello --timeout 1s", "dhtctl playground", code=3)
    reader.read_on()
    reader.type("dhtctl getr user/bob", "15")

    # A command that waits says so, but only on a terminal.
    reader.type("dhtctl lock_get jobs ann")
    waits = "dhtctl lock_get jobs bob --wait 3s"
    reader.type(f"TERM=xterm script -qec '{waits}' /dev/null", "waiting for the lock", code=1)
    assert "waiting for the lock" not in reader.type(waits, code=1)


def install(reader):
    reader.replacements = {"cargo install --locked --path crates/dhtctl": "mkdir -p ~/.cargo/bin; PATH=~/.cargo/bin:$PATH"}
    reader.read_on()
    reader.type("man dhtctl-node-drain dhtctl-storaged", "dhtctl node drain n3 n6 --wait", "DHT_DATA_DIR")
    assert not reader.type("for page in ~/.cargo/share/man/man1/*; do groff -man -Tutf8 -ww -z $page; done")
    reader.type("source ~/.bash_completion; complete -p dhtctl")


def tutorial(reader):
    reader.read_on(until="from Ann")
    reader.follow("from Ann", code=5)
    reader.read_on()
    assert "jobs/" not in reader.type("dhtctl locks")
    task = r'say "a\b" # $HOME'
    reader.type(f"dhtctl setr jobs/5 '{task}' && ./worker.sh")
    assert reader.type("dhtctl getr results/jobs/5").strip() == f"{task}: done"
    for script in ("work.sh", "worker.sh"):
        reader.type(f"DHT_LEADERS=127.0.0.1:1 DHT_LOCK_NAME=jobs/6 ./{script}", code=3)


def imports(reader):
    # tests/processes/e2e/tests/all/imports.rs starts the other stores.
    reader.replacements = {"etcdctl get": "# ", "consul kv": "# ", "dhtctl import --from": "# "}
    reader.type(r"printf 'key,value\na,1\n' > settings.csv; printf 'sku,stock,price\nb,7,2\n' > prices.csv; echo 'HOSTS=c,d' > .env")
    reader.type("dhtctl playground")
    reader.read_on()
    assert reader.type("dhtctl scan").split() == ["HOSTS", "c,d", "b", "2"]


def transactions(reader):
    reader.type("dhtctl playground")
    reader.read_on()
    reader.type("dhtctl getr alice", "-5")


def cluster_settings(reader):
    reader.type("dhtctl playground")
    shown = reader.type("dhtctl cluster show --output raw")
    for name in shown.split()[::2]:
        reader.quote(f"| `{name}` |")
    reader.read_on()


def command_line(reader):
    reader.type("dhtctl playground")
    reader.read_on()
    reader.type("dhtctl set a 1", "--server", "setr", code=2)


def prepare_cargo(reader):
    reader.type(f"ln -s {ROOT} ringleader; cp ringleader/Cargo.lock .")
    # Compiled crates are kept for the next run, and remember their path.
    reader.type(f"sed -i 's|ringleader/|{ROOT}/|' Cargo.toml")
    reader.type(f"export CARGO_TARGET_DIR={ROOT}/target/book-examples CARGO_PROFILE_DEV_DEBUG=false CARGO_TERM_QUIET=true")
    reader.type("nsenter --net=$OUTER_NETWORK cargo fetch")


def http(reader):
    reader.replacements = {f"10.0.0.{node + 1}:13800": f"127.0.0.1:{13800 + node}" for node in range(3)}
    reader.read_on()
    workers.check_generated_client(reader)
    workers.check_beside_python(reader)


def rust(reader):
    prepare_cargo(reader)
    reader.type("dhtctl playground")
    reader.read_on()


def grpc(reader):
    reader.type(f"ln -s {ROOT} ringleader")
    reader.type("dhtctl playground")
    reader.read_on()
    reader.type("dhtctl playground --secure\ncp $DHT_IDENTITY_DIR/authorities.pem .")
    reader.type("export DHT_TOKEN=$(dhtctl user add root --allow read,operate --output raw)")
    reader.type("python3 secure.py", "not_found")
    reader.type("DHT_TOKEN=rl_0123456789abcdef python3 secure.py", "error")


def backups(reader):
    reader.replacements = {"/backups/": "~/backups/"}
    machines = Machines(reader)
    machines.create_cluster()
    machines.add_users()
    machines.use_fronts("", "saved")
    reader.type("dhtctl range_insert 2000; dhtctl setr user/ann 1")
    reader.read_on()
    reader.type("stat -c %a keys.jsonl /backups/monday/p0.jsonl", "600\n600")
    # A source that stalls, and a reader who presses Ctrl-C.
    stalls = "(head -n 200 keys.jsonl; sleep 5)"
    reader.type(f"{stalls} | dhtctl import --timeout 3s", "imported 200 keys")
    reader.type(f"{stalls} | timeout --preserve-status -s INT 4 dhtctl import", "nothing was imported", code=4)
    # A backup that can't be complete must fail, and must not pass the check.
    machines.on([2, 3], "systemctl kill storaged")
    reader.type("timeout 60 dhtctl backup broken --timeout 2s", code=3)
    reader.type("dhtctl restore broken --check", "not a complete backup", code=2)
    reader.type("OLD_TOKEN=$DHT_TOKEN")
    machines.create_cluster()
    reader.type("dhtctl export keys.jsonl", "was not replaced", code=5)
    restored = reader.type(reader.quote("dhtctl restore /backups/monday --leaders NEW:39000").replace("NEW", "10.0.0.1"))
    fingerprint = re.search(r"\b[0-9a-f]{64}\b", restored)[0]
    reader.type(f"DHT_TOKEN=${{OLD_TOKEN%.*}}.{fingerprint} dhtctl export | cmp - keys.jsonl")
    machines.on(WITH_FRONT, rf"sed -i '/^DHT_TOKEN/s/\..*/.{fingerprint}/' /etc/ringleader/etcd.env; systemctl start ringleader-etcd")
    machines.use_fronts("saved", "restored")
    # Into a plain cluster.
    machines.destroy(ALL)
    reader.type("unset DHT_IDENTITY_DIR\ndhtctl playground")
    reader.type("dhtctl restore /backups/monday", "--allow-anyone", code=5)
    reader.type("dhtctl restore /backups/monday --allow-anyone; dhtctl export | cmp - keys.jsonl")
    reader.type(reader.quote("dhtctl user remove anyone") + "; DHT_TOKEN=${OLD_TOKEN%.*} dhtctl getr user/ann")


def users(reader):
    reader.type("dhtctl playground")
    first, rest = reader.take("user add root")[0].split("\n", 1)
    reader.replacements = {
        "rl_…": re.search(r"rl_\S+", reader.type(first))[0],
        "10.0.0.1:39000,10.0.0.2:39000": "$DHT_LEADERS",
        "-u ann": "-u ann:$(cat ann.token)",
    }
    reader.type(rest)
    reader.type("dhtctl user token ann --output raw > ann.token; dhtctl setr app/x 1")
    reader.type("dhtctl context add test --leaders $DHT_LEADERS")
    reader.read_on(until="user add anyone")
    reader.type("unset DHT_TOKEN\ndhtctl playground")
    reader.read_on()
    reader.type("dhtctl getr app/x", code=5)


def security(reader):
    # tests/processes/security/three_hosts.sh runs these.
    for host in 1, 2, 3:
        reader.take(f"viewleader --listen 10.0.0.{host}")
    reader.replacements = {"10.0.0.1": "127.0.0.1", "node/7": "node/3", "~/.config/ringleader/identity": "$DHT_IDENTITY_DIR"}
    reader.type("dhtctl playground --secure")
    reader.follow("ann.token")
    reader.type("env -u DHT_LEADERS -u DHT_IDENTITY_DIR dhtctl setr app/x 1")
    reader.read_on(until="--running")
    reader.type("cd; unset DHT_IDENTITY_DIR\ndhtctl playground")
    reader.read_on()
    reader.until("dhtctl getr hello --timeout 1s", "this port is encrypted")
    reader.type("dhtctl setr hello world --identity-dir $HOME/.config/ringleader/identity")


def engines(reader):
    reader.read_on()


def redis(reader):
    reader.read_on()


def etcd(reader):
    reader.read_on()
    reader.type("etcdctl get greeting", "hello")
