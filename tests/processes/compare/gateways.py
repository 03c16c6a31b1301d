#!/usr/bin/env python3
"""Measures Ringleader's HTTP routes, with and without users, beside etcd's JSON gateway. Prints a table for docs/reference/benchmarks.md.

It needs `wrk` and `etcd` on PATH. Each client has one connection: to one of the three storage nodes, or to etcd's leader.
"""

import argparse
import base64
import json
import re
import socket
import subprocess
import tempfile
import time
import urllib.request
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from statistics import median

TOP = Path(__file__).resolve().parents[3]
CLIENTS = 16
KEYS = 1000
SMALL, LARGE = "v" * 256, "v" * 65536

# A step is a method, a path and a body. In them, KEY is a random key, UNIQUE is new each time, OWN is the client's own name, LEASE its
# lease, and a word after FROM_ is that field of the answer before. A word in «» is in base64.
Step = tuple[str, str, object]
SCRIPT = """
local threads = 0
function setup(thread)
  threads = threads + 1
  thread:set("own", threads)
  thread.addr = wrk.lookup("127.0.0.1", PORTS[threads % #PORTS + 1])[1]
end
local step, turn, before = 1, 0, ""
function init() math.randomseed(own) end
function request()
  turn = turn + 1
  local key = math.random(#KEYS)
  local words = {KEY = KEYS[key], ["«KEY»"] = ENCODED_KEYS[key], UNIQUE = RUN .. "-" .. own .. "-" .. turn,
    OWN = RUN .. own, ["«OWN»"] = ENCODED_NAMES[own], LEASE = LEASES[own]}
  local function fill(text)
    if #text > 4096 then return fill(text:sub(1, 64)) .. text:sub(65) end
    local function of_answer(field) return before:match('"' .. field .. '":"?([^",}]+)') or "0" end
    return (text:gsub("[«»%u]+", words):gsub("FROM_(%a+)", of_answer))
  end
  local headers = {Authorization = TOKEN, ["Idempotency-Key"] = ONCE and words.UNIQUE or nil}
  return wrk.format(STEPS[step][1], fill(STEPS[step][2]), headers, fill(STEPS[step][3]))
end
if #STEPS > 1 then
  function response(status, headers, body) step, before = step % #STEPS + 1, body end
end
function done(summary)
  local errors = summary.errors
  print(string.format("result %f %d", summary.requests / #STEPS / summary.duration * 1e6, errors.status + errors.read + errors.write))
end
"""


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


@dataclass
class Load:
    name: str
    ours: list[Step]
    of_etcd: list[Step] | None = None
    is_once: bool = False


def put(name: str, value: str) -> Load:
    return Load(name, [("PUT", "/kvs/keys/KEY", {"value": value})], [("POST", "/v3/kv/put", {"key": "«KEY»", "value": encoded(value)})])


def listed(name: str, prefix: str) -> Load:
    bounds = {"key": encoded(prefix + "/"), "range_end": encoded(prefix + "0")}
    return Load(name, [("GET", f"/kvs/list?prefix={prefix}/".replace("{", "%7b").replace("}", "%7d"), None)], [("POST", "/v3/kv/range", bounds)])


GROUPS = {"{ten}": 10, "ten": 10, "{many}": 1000, "many": 1000}
LOADS = [
    put("put, 256 bytes", SMALL),
    Load("get, 256 bytes", [("GET", "/kvs/keys/KEY", None)], [("POST", "/v3/kv/range", {"key": "«KEY»"})]),
    listed("list 10 with a hash tag", "{ten}"),
    listed("list 10 without", "ten"),
    listed("list 1,000 with a hash tag", "{many}"),
    listed("list 1,000 without", "many"),
    Load(
        "lock and release, with a lease",
        [("PUT", "/kvs/locks/OWN", {"lease": "LEASE"}), ("DELETE", "/kvs/locks/OWN?token=FROM_token", None)],
        [("POST", "/v3/lock/lock", {"name": "«OWN»", "lease": "LEASE"}), ("POST", "/v3/lock/unlock", {"key": "FROM_key"})],
    ),
    Load(
        "grant and revoke a lease",
        [("POST", "/kvs/leases", {"ttl_ms": 60_000}), ("DELETE", "/kvs/leases/FROM_lease", None)],
        [("POST", "/v3/lease/grant", {"TTL": 60}), ("POST", "/v3/lease/revoke", {"ID": "FROM_ID"})],
    ),
    Load("renew a lease", [("PUT", "/kvs/leases/LEASE", None)], [("POST", "/v3/lease/keepalive", {"ID": "LEASE"})]),
    Load("put with an `Idempotency-Key`", put("", SMALL).ours, is_once=True),
    Load(
        "list 10, and a transaction that depends on it",
        [
            *listed("", "{ten}").ours,
            ("POST", "/kvs/transactions", {"if": [{"unchanged": "{ten}/", "cursor": "FROM_cursor"}], "then": [{"incr": "{ten}OWN"}]}),
        ],
    ),
    Load(
        "1,000 keys in two pages",
        [("GET", "/kvs/list?prefix=many/&limit=500&page=first", None), ("GET", "/kvs/list?prefix=many/&limit=500&page=FROM_next", None)],
    ),
    put("put, 64 KiB", LARGE),
]


def lua(value: object) -> str:
    if isinstance(value, (list, tuple)):
        return "{" + ",".join(map(lua, value)) + "}"
    return "nil" if value is None else json.dumps(value, ensure_ascii=False)


@dataclass
class Store:
    ports: list[int]
    is_etcd: bool = False
    token: str | None = None

    def call(self, method: str, path: str, body: object) -> dict[str, object]:
        headers = {"Authorization": self.token} if self.token else {}
        request = urllib.request.Request(f"http://127.0.0.1:{self.ports[0]}{path}", json.dumps(body).encode(), headers, method=method)
        with urllib.request.urlopen(request, timeout=10) as answer:
            return dict(json.load(answer))

    def fill(self) -> None:
        keys = [f"{prefix}/{number:04}" for prefix, count in [*GROUPS.items(), ("key", KEYS)] for number in range(count)]
        for start in range(0, len(keys), 100):
            some = keys[start : start + 100]
            if self.is_etcd:
                self.call("POST", "/v3/kv/txn", {"success": [{"requestPut": {"key": encoded(key), "value": encoded(SMALL)}} for key in some]})
            else:
                self.call("POST", "/kvs/transactions", {"then": [{"set": key, "value": SMALL} for key in some]})

    def grant(self) -> str:
        if self.is_etcd:
            return str(self.call("POST", "/v3/lease/grant", {"TTL": 60})["ID"])
        return str(self.call("POST", "/kvs/leases", {"ttl_ms": 60_000})["lease"])

    def measure(self, load: Load, seconds: int, script: Path) -> float | None:
        steps = load.of_etcd if self.is_etcd else load.ours
        if steps is None:
            return None
        run, keys = f"r{time.monotonic_ns()}-", [f"key/{number:04}" for number in range(KEYS)]
        texts = [(method, path, "" if body is None else json.dumps(body, ensure_ascii=False)) for method, path, body in steps]
        variables = {
            "STEPS": [(method, path, body if self.is_etcd else body.replace('"LEASE"', "LEASE")) for method, path, body in texts],
            "PORTS": self.ports,
            "TOKEN": self.token,
            "ONCE": load.is_once,
            "RUN": run,
            "KEYS": keys,
            "ENCODED_KEYS": [encoded(key) for key in keys],
            "ENCODED_NAMES": [encoded(f"{run}{own + 1}") for own in range(CLIENTS)],
            "LEASES": [self.grant() for _ in range(CLIENTS)],
        }
        script.write_text("".join(f"{name} = {lua(value)}\n" for name, value in variables.items()) + SCRIPT)
        command = ["wrk", f"-t{CLIENTS}", f"-c{CLIENTS}", f"-d{seconds}s", "--timeout=10s", f"-s{script}", f"http://127.0.0.1:{self.ports[0]}"]
        printed = subprocess.run(command, check=True, capture_output=True, text=True).stdout
        rate, failures = printed.split("result ")[1].split()
        assert int(failures) == 0, f"{load.name}: {printed}"
        return float(rate)


def serve(stack: ExitStack, command: list[str], log: Path) -> None:
    server = subprocess.Popen(command, stdout=stack.enter_context(log.open("w")), stderr=subprocess.STDOUT)
    stack.callback(server.wait)
    stack.callback(server.terminate)


def start_ringleader(stack: ExitStack, program: str, directory: Path, *, has_users: bool) -> Store:
    log = directory.with_suffix(".log")
    serve(stack, [program, "playground", "--data-dir", str(directory)], log)
    deadline = time.monotonic() + 60
    while "setr hello" not in log.read_text():
        assert time.monotonic() < deadline, log.read_text()
        time.sleep(0.1)
    dhtctl = [program, "--leaders", re.findall(r"DHT_LEADERS=(\S+)", log.read_text())[0]]
    nodes = json.loads(subprocess.check_output([program, "nodes", *dhtctl[1:], "--output", "json"]))
    store = Store([int(node["http_address"].rsplit(":", 1)[1]) for node in nodes])
    if has_users:
        add = [program, "user", "add", "ann", "--allow", "read,write,lock,operate", *dhtctl[1:], "--output", "raw"]
        store.token = "Bearer " + subprocess.check_output(add, text=True, stderr=subprocess.DEVNULL).strip()
        time.sleep(1)
    return store


def start_etcd(stack: ExitStack, directory: Path) -> Store:
    with ExitStack() as sockets:
        ports = [sockets.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(6)]
    urls = [f"http://127.0.0.1:{port}" for port in ports]
    for member in range(3):
        flags = ["--name", f"m{member}", "--data-dir", f"{directory}{member}", "--quota-backend-bytes", str(8 << 30)]
        flags += ["--initial-cluster", ",".join(f"m{other}={urls[3 + other]}" for other in range(3))]
        flags += ["--listen-client-urls", urls[member], "--advertise-client-urls", urls[member]]
        flags += ["--listen-peer-urls", urls[3 + member], "--initial-advertise-peer-urls", urls[3 + member]]
        serve(stack, ["etcd", *flags], Path(f"{directory}{member}.log"))
    for attempt in range(600):
        time.sleep(0.1)
        store = Store([ports[attempt % 3]], is_etcd=True)
        try:
            status = store.call("POST", "/v3/maintenance/status", {})
        except OSError:
            continue
        if isinstance(header := status["header"], dict) and header["member_id"] == status.get("leader"):
            return store
    raise TimeoutError("etcd has elected no leader")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=2)
    parser.add_argument("--program", help="a release build of dhtctl; by default it is built")
    parser.add_argument("--only", default="", help="the loads whose names contain this")
    options = parser.parse_args()
    if not options.program:
        subprocess.run(["cargo", "build", "--release", "--locked", "--quiet", "-p", "dhtctl"], cwd=TOP, check=True)
    program = options.program or str(TOP / "target/release/dhtctl")
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        stores = [start_ringleader(stack, program, directory / name, has_users=name == "users") for name in ("open", "users")]
        stores.append(start_etcd(stack, directory / "etcd"))
        for store in stores:
            store.fill()
        print("| Per second | Ringleader | with users | etcd | ratio |\n| --- | --- | --- | --- | --- |")
        for load in (load for load in LOADS if options.only in load.name):
            rounds = [[store.measure(load, options.seconds, directory / "load.lua") for store in stores] for _ in range(options.rounds)]
            rates = [f"{median(filter(None, column)):,.0f}" if any(column) else "" for column in zip(*rounds, strict=True)]
            ratios = sorted(ours / of_etcd for ours, _, of_etcd in rounds if ours and of_etcd)
            ratio = f"**{median(ratios):.2f}** ({ratios[0]:.2f}–{ratios[-1]:.2f})" if ratios else ""
            print(f"| {load.name} | {' | '.join(rates)} | {ratio} |", flush=True)
    version = subprocess.check_output(["etcd", "--version"], text=True).split()[2]
    print(f"\n- etcd: version {version}, three members, without users")


if __name__ == "__main__":
    main()
