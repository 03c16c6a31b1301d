#!/usr/bin/env python3
"""Measures Ringleader and etcd in three zones with a delay between them, and prints a table for docs/reference/benchmarks.md.

Everything runs on this machine, which must have Linux. Servers advertise the ports of a relay, which delays what crosses zones.
"""

import argparse
import http.client
import json
import os
import select
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from fnmatch import fnmatch
from functools import partial
from itertools import product
from pathlib import Path
from statistics import median
from typing import Any, TypeVar, cast

TOP = Path(__file__).resolve().parents[3]
HOST = "127.0.0.1"
ZONES = ("a", "b", "c")
ROUND_TRIPS_MS = (2, 20)
CLIENTS = 16
KEYS = 1000
VALUE_BYTES = 256
# Enough for primaries in all zones, and quickly written over a long round trip.
COUNTED_KEYS = 128
ATTEMPTS = 3
WAIT_MAX_S = 60
# P79 (far nodes): a node measures once a second, and takes the least of eight.
LEARNING_S = 12
POLL_INTERVAL_S = 0.05
# The zone of this script. Nothing else is in it, so the relay delays its probes.
OUTSIDE = "outside"

NETLINK_HEADER = struct.Struct("=IHHII")
NETLINK_SOCK_DIAG, SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST, INODE_OFFSET, ANY = 4, 20, 1, 68, -1

T = TypeVar("T")
Process = subprocess.Popen[bytes]


class Failure(Exception):
    """Says what has failed, and what to do."""


@dataclass(frozen=True)
class Load:
    name: str
    workload: str
    through_fronts: bool
    # Where the clients are: 0 is the leader's zone, and 1 is another.
    places: tuple[int, ...]


LOADS = (
    Load("get, library", "get", False, (0,)),
    Load("put, library", "put", False, (0,)),
    Load("put, a front in the leader's zone", "put", True, (0,)),
    Load("put, a front in another zone", "put", True, (1,)),
    Load("put, fronts in both zones", "put", True, (0, 1)),
)


@dataclass(frozen=True)
class Count:
    """An operation whose round trips are counted, in each zone in turn."""

    way: str
    operation: str
    clients: int

    def __str__(self) -> str:
        return f"{self.way}/{self.operation}/{self.clients}"


OPERATIONS = ("get", "put", "compare-and-set", "tag-list", "read", "list", "tag-transfer", "transfer", "lock")
WAYS = {"library": OPERATIONS, "http": OPERATIONS[:2], "redis": OPERATIONS[:2], "front": OPERATIONS, "etcd": OPERATIONS}
COUNTS = tuple(Count(way, operation, clients) for way, operations in WAYS.items() for operation in operations for clients in (1, CLIENTS))


@dataclass(frozen=True)
class Result:
    per_second: float
    # One for each zone with clients.
    latencies_ms: list[dict[str, float]]
    probe_ms: float
    relay_cores: float


class Relay(threading.Thread):
    """Passes TCP connections on, and holds their data back for half a round trip if they cross zones."""

    def __init__(self) -> None:
        super().__init__(daemon=True)
        self.round_trip_ms = 0
        self.stopping = False
        # The zone of each process. Hold the lock from before a process starts until it is entered.
        self.zones, self.lock = {os.getpid(): OUTSIDE}, threading.Lock()
        # What to do when a socket is readable.
        self.handlers: dict[socket.socket, Callable[[], None]] = {}
        self.delayed: deque[tuple[float, socket.socket, bytes]] = deque()

    def listen(self, target: str, zone: str) -> str:
        """Returns the address at which others reach `target`, which is in `zone`."""
        listener = socket.create_server((HOST, 0))
        self.handlers[listener] = lambda: self.connect(listener.accept()[0], target, zone)
        return address_of(listener)

    def run(self) -> None:
        while not self.stopping:
            wait_s = max(0, self.delayed[0][0] - time.monotonic()) if self.delayed else POLL_INTERVAL_S
            # epoll would round each delay up to a whole millisecond.
            for readable in select.select(list(self.handlers), [], [], wait_s)[0]:
                self.handlers[readable]()
            while self.delayed and self.delayed[0][0] <= time.monotonic():
                deliver(*self.delayed.popleft()[1:])

    def stop(self) -> None:
        self.stopping = True
        self.join()
        for each in self.handlers:
            each.close()
        self.handlers.clear()

    def connect(self, caller: socket.socket, target: str, zone: str) -> None:
        try:
            crosses = self.zone_of(caller) != zone
            callee = socket.create_connection(split(target))
        except OSError:
            # The caller has gone, or the server doesn't listen yet.
            caller.close()
            return
        for source, sink in ((caller, callee), (callee, caller)):
            source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.handlers[source] = partial(self.receive, source, sink, crosses)

    def receive(self, source: socket.socket, sink: socket.socket, crosses: bool) -> None:
        data = b""
        with suppress(OSError):
            data = source.recv(65536)
        if not data:
            del self.handlers[source]
        if crosses:
            self.delayed.append((time.monotonic() + self.round_trip_ms / 2000, sink, data))
        else:
            deliver(sink, data)

    def zone_of(self, caller: socket.socket) -> str:
        """Finds the process at the other end, because etcd, fronts and clients can't be given a source address."""
        name = f"socket:[{inode_of_peer(caller)}]"
        with self.lock:
            zones = dict(self.zones)
        for pid, zone in reversed(zones.items()):
            with suppress(OSError):
                for number in os.listdir(f"/proc/{pid}/fd"):
                    with suppress(OSError):
                        if os.readlink(f"/proc/{pid}/fd/{number}") == name:
                            return zone
        raise ConnectionError("no process in a zone has made this connection")


def deliver(sink: socket.socket, data: bytes) -> None:
    """No data means the end of the stream."""
    with suppress(OSError):
        if data:
            sink.sendall(data)
        else:
            sink.shutdown(socket.SHUT_WR)


def inode_of_peer(connection: socket.socket) -> int:
    """Asks with inet_diag_req_v2 of sock_diag(7). Reading /proc/net/tcp would stop the relay for many milliseconds."""
    host = socket.inet_aton(HOST)
    request = struct.pack("=BBxxi", socket.AF_INET, socket.IPPROTO_TCP, ANY)
    request += struct.pack("!HH16s16sIii", connection.getpeername()[1], connection.getsockname()[1], host, host, 0, ANY, ANY)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_SOCK_DIAG) as kernel:
        kernel.send(NETLINK_HEADER.pack(NETLINK_HEADER.size + len(request), SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST, 0, 0) + request)
        answer = kernel.recv(4096)
    found = NETLINK_HEADER.unpack_from(answer)[1] == SOCK_DIAG_BY_FAMILY
    inode: int = struct.unpack_from("=I", answer, NETLINK_HEADER.size + INODE_OFFSET)[0] if found else 0
    if inode == 0:
        raise ConnectionError("the other end is closed")
    return inode


class Network:
    """Runs processes in zones, and the relay between them. Leaving `cleanup` ends all of them."""

    def __init__(self, directory: Path, cleanup: ExitStack) -> None:
        self.directory, self.cleanup = directory, cleanup
        self.servers: list[tuple[Process, Path]] = []
        self.relay = Relay()
        self.relay.start()
        cleanup.callback(self.relay.stop)
        with socket.create_server((HOST, 0)) as listener:
            relayed = split(self.relay.listen(address_of(listener), ZONES[0]))
            self.prober = cleanup.enter_context(socket.create_connection(relayed, WAIT_MAX_S))
            if not select.select([listener], [], [], WAIT_MAX_S)[0]:
                raise Failure("the relay can't tell which process connects; use a Linux kernel with CONFIG_INET_DIAG")
            self.echo = cleanup.enter_context(listener.accept()[0])
        self.echo.settimeout(WAIT_MAX_S)

    def free_address(self) -> str:
        """The socket keeps the port from outgoing connections. It doesn't listen, so a server can."""
        holder = self.cleanup.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind((HOST, 0))
        return address_of(holder)

    def probe_ms(self) -> float:
        """The time in which a byte gets to another zone and back."""
        started = time.monotonic()
        self.prober.sendall(b".")
        self.echo.sendall(self.echo.recv(1))
        self.prober.recv(1)
        return (time.monotonic() - started) * 1000

    def start(self, zone: str, command: list[str]) -> tuple[Process, Path]:
        """Returns the process, and the file with its output. Its errors go to a file beside that."""
        output = self.directory / f"{len(self.relay.zones)}.out"
        environment = {name: value for name, value in os.environ.items() if not name.startswith(("DHT_", "ETCD_"))}
        with self.relay.lock, output.open("w") as out, output.with_suffix(".err").open("w") as err:
            process = subprocess.Popen(command, cwd=self.directory, env=environment, stdin=subprocess.DEVNULL, stdout=out, stderr=err)
            self.cleanup.callback(process.wait)
            self.cleanup.callback(process.kill)
            self.relay.zones[process.pid] = zone
        return process, output

    def serve(self, zone: str, command: list[str]) -> None:
        self.servers.append(self.start(zone, command))

    def ask(self, command: list[str]) -> Any:
        process, output = self.start(OUTSIDE, command)
        process.wait()
        return json.loads(output.read_text())

    def wait_for(self, what: str, attempt: Callable[[], T | None]) -> T:
        deadline = time.monotonic() + WAIT_MAX_S
        while time.monotonic() < deadline:
            for server, output in self.servers:
                if server.poll() is not None:
                    raise ended(server, output)
            with suppress(OSError, ValueError, KeyError, http.client.HTTPException):
                if found := attempt():
                    return found
            time.sleep(0.1)
        raise Failure(f"waited {WAIT_MAX_S} s for {what}; try again while the machine does nothing else")


def address_of(bound: socket.socket) -> str:
    return f"{HOST}:{bound.getsockname()[1]}"


def split(address: str) -> tuple[str, int]:
    return HOST, int(address.rpartition(":")[2])


def ended(process: Process, output: Path) -> Failure:
    name = " ".join(cast(list[str], process.args)[:2])
    said = " ".join(output.with_suffix(".err").read_text(errors="replace").split())[-300:] or "no message"
    return Failure(f"`{name}` ended with status {process.returncode} ({said}); check that it is the right program, in a current build")


def post(address: str, path: str, request: dict[str, str]) -> Any:
    """Calls etcd's API with JSON."""
    connection = http.client.HTTPConnection(address, timeout=5)
    try:
        connection.request("POST", f"/v3/{path}", json.dumps(request), {"Content-Type": "application/json"})
        return json.load(connection.getresponse())
    finally:
        connection.close()


class Ringleader:
    """A viewleader and a storage node in each zone, and two or three fronts. The "leader" is the primary of their namespace."""

    name = "Ringleader"

    def __init__(self, network: Network, options: argparse.Namespace) -> None:
        self.network, self.options = network, options
        listen = {(role, zone): network.free_address() for role in ("viewleader", "storaged") for zone in ZONES}
        public = {(role, zone): network.relay.listen(address, zone) for (role, zone), address in listen.items()}
        leaders = ",".join(public["viewleader", zone] for zone in ZONES)
        self.ports = {(way, zone): network.free_address() for way in ("http", "redis") for zone in ZONES}
        for (role, zone), address in listen.items():
            flags = ["--zone", zone, "--data-dir", f"{role}-{zone}"]
            ports = ["--http", self.ports["http", zone], "--redis", self.ports["redis", zone]]
            flags += ports if role == "storaged" else ["--http", network.free_address()]
            flags += ["--listen", address, "--advertise", public[role, zone], "--peers" if role == "viewleader" else "--leaders", leaders]
            network.serve(zone, [options.program, role, *flags])
        self.dhtctl = [options.program, "--leaders", leaders, "--output", "json"]
        self.leaders, self.server_zones = leaders, {address: zone for (_, zone), address in public.items()}
        network.wait_for("a healthy cluster", self.is_settled)
        self.zones = places(self.leader())
        self.fronts = {zone: network.free_address() for zone in (self.zones if options.trips else self.zones[:2])}
        for zone, front in self.fronts.items():
            network.serve(zone, [options.program, "etcd", "--leaders", leaders, "--listen", front])
        network.wait_for("the fronts", lambda: all(post(front, "kv/put", {"key": "AA=="})["header"] for front in self.fronts.values()))

    def is_settled(self) -> bool:
        status = self.network.ask([*self.dhtctl, "status"])
        primaries = [node["primaries"] for node in status["nodes"]]
        return bool(status["health"] == "healthy" and status["moves"]["complete"] and max(primaries) - min(primaries) <= 1)

    def leader(self) -> str:
        route = self.network.wait_for("a route", lambda: self.network.ask([*self.dhtctl, "route", "_etcd/{default}/head"])["replicas"])
        return self.server_zones[route[0]["address"]]

    def leader_for(self, way: str) -> str:
        if way == "front":
            return self.leader()

        def find() -> str | None:
            members = self.network.ask([*self.dhtctl, "status"])["leaders"]
            return next((self.server_zones[member["address"]] for member in members if member["role"] == "leader"), None)

        return self.network.wait_for("the leading viewleader", find)

    def counted_clients(self, count: Count, zone: str) -> list[str]:
        if count.way in ("http", "redis"):
            store = "http" if count.way == "http" else "ringleader"
            return load_program(self.options, [store, count.operation], self.ports[count.way, zone])
        store, servers = ("etcd", self.fronts[zone]) if count.way == "front" else ("library", self.leaders)
        return load_program(self.options, [store, "operation", "--operation", count.operation], servers)

    def clients(self, load: Load, zone: str) -> list[str]:
        if load.through_fronts:
            return load_program(self.options, ["etcd", load.workload], self.fronts[zone])
        return [*self.dhtctl, "bench", load.workload]


class Etcd:
    """A member in each zone. Clients talk to the leader, and those in its zone do so without the relay."""

    name = "etcd"

    def __init__(self, network: Network, options: argparse.Namespace) -> None:
        self.network, self.options = network, options
        self.members = {zone: network.free_address() for zone in ZONES}
        listen = {zone: network.free_address() for zone in ZONES}
        peers = {zone: f"http://{network.relay.listen(listen[zone], zone)}" for zone in ZONES}
        for zone, member in self.members.items():
            flags = ["--name", zone, "--initial-cluster", ",".join(f"{name}={peer}" for name, peer in peers.items())]
            flags += ["--listen-client-urls", f"http://{member}", "--advertise-client-urls", f"http://{member}"]
            flags += ["--listen-peer-urls", f"http://{listen[zone]}", "--initial-advertise-peer-urls", peers[zone]]
            network.serve(zone, ["etcd", *flags])
        self.zones = places(self.leader())
        near = self.zones[0]
        self.endpoints = dict.fromkeys(ZONES, network.relay.listen(self.members[near], near)) | {near: self.members[near]}

    def leader(self) -> str:
        def find() -> str | None:
            statuses = {zone: post(member, "maintenance/status", {}) for zone, member in self.members.items()}
            return next((zone for zone, status in statuses.items() if status["leader"] == status["header"]["member_id"]), None)

        return self.network.wait_for("etcd's leader", find)

    def clients(self, load: Load, zone: str) -> list[str]:
        return load_program(self.options, ["etcd", load.workload], self.endpoints[zone])

    def leader_for(self, _way: str) -> str:
        """The zone that the clients talk to, which must still have the leader."""
        if self.leader() != self.zones[0]:
            raise Failure("etcd's leader has moved; try again while the machine does nothing else")
        return self.zones[0]

    def counted_clients(self, count: Count, zone: str) -> list[str]:
        return load_program(self.options, ["etcd", "operation", "--operation", count.operation], self.endpoints[zone])


def places(leader: str) -> list[str]:
    return [leader, *(zone for zone in ZONES if zone != leader)]


def load_program(options: argparse.Namespace, work: list[str], servers: str) -> list[str]:
    # It insists on a process whose CPU time to measure. That figure is not used.
    return [options.load_program, *work, "--servers", servers, "--pids", str(os.getpid())]


def measure(store: Ringleader | Etcd, name: str, commands: dict[str, list[str]], clients: int, keys: int) -> Result:
    """Runs a command in each of the given zones, each with so many clients."""
    network, seconds = store.network, store.options.seconds
    flags = [f"--clients={clients}", f"--keys={keys}", f"--value-bytes={VALUE_BYTES}", f"--seconds={seconds}"]
    started, cpu_s = time.monotonic(), time.process_time()
    running = [network.start(zone, command + flags) for zone, command in commands.items()]
    probes_ms = [network.probe_ms()]
    while any(process.poll() is None for process, _ in running):
        if time.monotonic() > started + seconds + WAIT_MAX_S:
            raise Failure(f"the clients of {store.name} hang in {name!r}; try again while the machine does nothing else")
        time.sleep(POLL_INTERVAL_S)
        probes_ms.append(network.probe_ms())
    cores = (time.process_time() - cpu_s) / (time.monotonic() - started)
    for process, output in running:
        if process.wait() != 0:
            raise ended(process, output)
    reports = [json.loads(output.read_text()) for _, output in running]
    if errors := [report["errors"] for report in reports if report["errors"]]:
        raise Failure(f"{store.name} had errors in {name!r}: {errors}; try again while the machine does nothing else")
    latencies_ms = [report["latency_ms"] for report in reports]
    return Result(sum(report["per_second"] for report in reports), latencies_ms, median(probes_ms), cores)


@contextmanager
def new_network() -> Iterator[Network]:
    # The system's directory for temporary files may be in memory.
    (TOP / "target").mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="zones-", dir=TOP / "target") as directory, ExitStack() as cleanup:
        yield Network(Path(directory), cleanup)


def set_round_trip(store: Ringleader | Etcd, round_trip_ms: int) -> None:
    """Real zones are apart from the start, so nodes get the time to learn their new distance."""
    relay = store.network.relay
    was_near, relay.round_trip_ms = relay.round_trip_ms == 0, round_trip_ms
    if was_near and isinstance(store, Ringleader):
        time.sleep(LEARNING_S)


def measure_store(kind: type[Ringleader | Etcd], options: argparse.Namespace) -> dict[tuple[int, Load], Result]:
    for _ in range(ATTEMPTS):
        with new_network() as network:
            store, results = kind(network, options), {}
            for round_trip, load in product(ROUND_TRIPS_MS, LOADS):
                set_round_trip(store, round_trip)
                commands = {store.zones[place]: store.clients(load, store.zones[place]) for place in load.places}
                if kind is Ringleader and load.through_fronts and len(commands) == 1:
                    # Not counted: for its first 2 s, a front expects that the other one still writes.
                    measure(store, load.name, commands, CLIENTS, KEYS)
                results[round_trip, load] = measure(store, load.name, commands, CLIENTS // len(commands), KEYS)
                if store.leader() != store.zones[0]:
                    print(f"the leader has moved during {load.name!r} at {round_trip} ms; discarding this cluster", file=sys.stderr)
                    break
            else:
                return results
    raise Failure(f"the leader of {kind.name} has moved in {ATTEMPTS} clusters; try again while the machine does nothing else")


# The result of each round, by store, round trip and load.
Results = dict[tuple[str, int, Load], list[Result]]


def measure_rounds(options: argparse.Namespace) -> Results:
    results: Results = defaultdict(list)
    kinds: list[type[Ringleader | Etcd]] = [Ringleader, Etcd]
    for number in range(1, options.rounds + 1):
        for kind in kinds:
            print(f"round {number} of {options.rounds}: {kind.name}", file=sys.stderr)
            for (round_trip, load), result in measure_store(kind, options).items():
                results[kind.name, round_trip, load].append(result)
        kinds.reverse()
    return results


def print_table(results: Results) -> None:
    print("| Round trip | Load | Ringleader, per second | etcd | ratio | Ringleader, p50 (ms) | etcd |")
    print("| --- " * 7 + "|")
    for round_trip in ROUND_TRIPS_MS:
        for load in LOADS:
            both = [results[kind.name, round_trip, load] for kind in (Ringleader, Etcd)]
            ratios = [ours.per_second / theirs.per_second for ours, theirs in zip(*both, strict=True)]
            cells = [f"{round_trip} ms", load.name]
            cells += [f"{median(result.per_second for result in rounds):,.0f}" for rounds in both]
            cells.append(f"**{median(ratios):.2f}** ({min(ratios):.2f}–{max(ratios):.2f})")
            for rounds in both:
                by_zone = zip(*(result.latencies_ms for result in rounds), strict=True)
                cells.append(" and ".join(f"{median(each['p50'] for each in latencies):.1f}" for latencies in by_zone))
            print(f"| {' | '.join(cells)} |")
    version = subprocess.run(["etcd", "--version"], capture_output=True, text=True, check=True).stdout.split()[2]
    print(f"\n- {CLIENTS} clients. They are in the leader's zone, unless the row names another; two p50s are for that zone and the other.")
    print(f"- etcd: version {version}, three members; its clients are in the same zones as ours, and talk to its leader")
    for kind in (Ringleader, Etcd):
        probes = []
        for round_trip in ROUND_TRIPS_MS:
            by_load = [median(result.probe_ms for result in results[kind.name, round_trip, load]) for load in LOADS]
            probes.append(f"{min(by_load):.1f}–{max(by_load):.1f} ms")
        cores = max(result.relay_cores for (name, _, _), rounds in results.items() if name == kind.name for result in rounds)
        print(f"- the relay under {kind.name}'s loads: round trips took {' and '.join(probes)}, and it used at most {cores:.0%} of a core")


def count_in_each_zone(store: Ringleader | Etcd, count: Count) -> list[float]:
    """The mean time of the operation in round trips, with the leader's zone first."""
    leader = store.leader_for(count.way)
    set_round_trip(store, store.options.round_trip)
    commands = [{zone: store.counted_clients(count, zone)} for zone in places(leader)]
    results = [measure(store, str(count), each, count.clients, COUNTED_KEYS) for each in commands]
    if store.leader_for(count.way) != leader:
        raise Failure(f"the leader has moved during {count}; try again while the machine does nothing else")
    return [result.latencies_ms[0]["mean"] / store.options.round_trip for result in results]


def print_round_trips(counts: list[Count], options: argparse.Namespace) -> None:
    cells = {}
    kinds: list[type[Ringleader | Etcd]] = [Ringleader, Etcd]
    for kind in kinds:
        if own := [count for count in counts if (count.way == "etcd") == (kind is Etcd)]:
            with new_network() as network:
                store = kind(network, options)
                for count in own:
                    cells[count] = " / ".join(f"{trips:.1f}" for trips in count_in_each_zone(store, count))
                    print(f"{count}: {cells[count]}", file=sys.stderr)
    ways = list(dict.fromkeys(count.way for count in counts))
    print(f"| Operation | Clients | {' | '.join(ways)} |")
    print("| --- " * (2 + len(ways)) + "|")
    for operation, clients in product(OPERATIONS, (1, CLIENTS)):
        if any(row := [cells.get(Count(way, operation, clients), "") for way in ways]):
            print(f"| {operation} | {clients} | {' | '.join(row)} |")
    print(f"\nRound trips of {options.round_trip} ms for each operation, from the leader's zone / from the two others.")


def find_or_build(file: str | None, package: str, program: str) -> str:
    if file is None:
        command = ["cargo", "build", "--release", "-p", package, "--bin", program, "--target-dir", "target"]
        if not shutil.which("cargo") or subprocess.run(command, cwd=TOP, stdout=sys.stderr, check=False).returncode != 0:
            raise Failure(f"cargo can't build {program}; name release builds with --program and --load-program")
        file = str(TOP / "target/release" / program)
    if not (found := shutil.which(file)):
        raise Failure(f"{file} is not a program; name a release build of {program}, or leave the flag out to build one")
    return os.path.abspath(found)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", metavar="DHTCTL", help="a release build of dhtctl (default: build one)")
    parser.add_argument("--load-program", metavar="FILE", help="a release build of compare-load (default: build one)")
    parser.add_argument("--rounds", metavar="N", type=int, default=3, help="how often to measure each store (default: %(default)s)")
    parser.add_argument("--seconds", metavar="N", type=int, default=2, help="how long each load runs (default: %(default)s)")
    parser.add_argument("--trips", metavar="PATTERN", nargs="+", help="count round trips instead, where WAY/OPERATION/CLIENTS matches")
    parser.add_argument("--round-trip", metavar="MS", type=int, default=20, help="the round trip for --trips (default: %(default)s)")
    options = parser.parse_args()
    if min(options.rounds, options.seconds, options.round_trip) < 1:
        parser.error("--rounds, --seconds and --round-trip must be at least 1")
    patterns = options.trips or []
    for pattern in patterns:
        if not any(fnmatch(str(count), pattern) for count in COUNTS):
            parser.error(f"nothing matches {pattern}; the ways are {', '.join(WAYS)}, and the operations {', '.join(OPERATIONS)}")
    counts = [count for count in COUNTS if any(fnmatch(str(count), pattern) for pattern in patterns)]
    if (not counts or any(count.way == "etcd" for count in counts)) and not shutil.which("etcd"):
        raise Failure("can't find etcd; install Debian's package etcd-server")
    options.program = find_or_build(options.program, "dhtctl", "dhtctl")
    options.load_program = find_or_build(options.load_program, "compare", "compare-load")
    if counts:
        print_round_trips(counts, options)
    else:
        print_table(measure_rounds(options))


if __name__ == "__main__":
    for stop in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop, signal.default_int_handler)
    try:
        main()
    except Failure as failure:
        sys.exit(str(failure))
    except KeyboardInterrupt:
        sys.exit("interrupted")
