#!/usr/bin/env python3
"""Upgrades twelve nodes in three zones under load, and then switches them over to groups. README.md explains it."""

import argparse
import json
import pathlib
import subprocess
import tempfile
from typing import Any

from run import READY_MAX_S, TOP, WRITERS, Server, Writer, program_of
from viewleaders import wait_for

NODES = 12
PEERS_MAX = 10


class Cluster:
    def __init__(self, client: pathlib.Path, directory: pathlib.Path):
        self.client = client
        self.viewleaders = [Server("viewleader", number, directory) for number in range(3)]
        self.nodes = [Server("storaged", number, directory) for number in range(NODES)]
        self.leaders = ",".join(server.grpc for server in self.viewleaders)

    def start(self, server: Server, program: pathlib.Path) -> None:
        flags = [server.role, "--data-dir", str(server.directory), "--listen", server.grpc, "--http", server.http]
        if server in self.nodes:
            flags += ["--leaders", self.leaders, "--zone", "abc"[self.nodes.index(server) % 3], "--segment-size", "4MiB"]
        else:
            flags += ["--peers", self.leaders, "--expect-nodes", str(NODES)]
        server.process = subprocess.Popen([program, *flags], stdout=server.log, stderr=server.log)

    def run(self, line: str) -> subprocess.CompletedProcess[str]:
        command = [self.client, *line.split(), "--leaders", self.leaders, "--output", "json"]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def ask(self, line: str) -> Any:
        return json.loads(wait_for(f"dhtctl {line}", lambda: self.run(line).stdout))

    def replace(self, servers: list[Server], program: pathlib.Path) -> None:
        for server in servers:
            server.stop()
        for server in servers:
            self.start(server, program)
        self.await_all_right()

    def await_all_right(self) -> None:
        wait_for("a cluster that is all right", lambda: self.ask("status")["verdict"]["level"] == "fine")

    def members(self) -> list[set[int]]:
        listed = self.ask("partitions")
        return [set(it["replicas"]) for it in (listed if isinstance(listed, list) else listed["partitions"])]


def demand(holds: bool, what: object) -> None:
    if not holds:
        raise RuntimeError(what)


def upgrade(cluster: Cluster, new: pathlib.Path) -> None:
    before = cluster.members()
    for server in cluster.viewleaders:
        refused = cluster.run("cluster set group-size auto")
        demand(refused.returncode != 0 and "earlier version" in refused.stdout + refused.stderr, refused)
        cluster.replace([server], new)
    for zone in range(3):
        cluster.replace(cluster.nodes[zone::3], new)
    demand(cluster.ask("cluster show")["group_size"] == "unlimited", "the upgrade has changed the group-size")
    demand(cluster.members() == before and cluster.ask("rebalance plan")["moves"] == 0, "the upgrade moves replicas")
    print("upgraded, a zone at a time; nothing has moved", flush=True)


def switch_over(cluster: Cluster) -> None:
    before = cluster.members()
    plan = cluster.ask("cluster set group-size auto --dry-run")
    demand(cluster.ask("rebalance plan")["moves"] == 0, "the dry run has changed something")
    demand(cluster.run("cluster set group-size auto").returncode == 0, "the group-size is refused")
    wait_for("the end of the moves", lambda: cluster.ask("rebalance status")["complete"])
    after = cluster.members()
    peers = max(len(set().union(*(it for it in after if node in it))) - 1 for node in set().union(*after))
    moved = sum(len(now - then) for then, now in zip(before, after))
    demand(peers == plan["outlook"]["then"]["peers_max"] <= PEERS_MAX, f"a node has {peers} peers; the plan was {plan}")
    print(f"switched over: {moved} replicas have moved, {plan['moves']} were planned; a node has up to {peers} peers", flush=True)


def refuse_to_go_back(cluster: Cluster, old: pathlib.Path, new: pathlib.Path) -> None:
    server = cluster.viewleaders[0]
    server.stop()

    def files() -> dict[pathlib.Path, bytes]:
        return {path: path.read_bytes() for path in server.directory.rglob("*") if path.is_file() and path.name != "LOCK"}

    before = files()
    cluster.start(server, old)
    demand(server.process is not None and server.process.wait(READY_MAX_S) != 0, "the earlier version has ended without an error")
    changed = [path for path, content in files().items() if before.get(path) != content]
    demand(not changed, f"the earlier version has changed {changed}")
    print(f"the earlier version refuses: {pathlib.Path(server.log.name).read_text().splitlines()[-1]}", flush=True)
    cluster.start(server, new)
    cluster.await_all_right()


def exercise(cluster: Cluster, old: pathlib.Path, new: pathlib.Path) -> None:
    for server in cluster.viewleaders + cluster.nodes:
        cluster.start(server, old)
    cluster.await_all_right()
    writers = [Writer(number, [node.http for node in cluster.nodes]) for number in range(WRITERS)]
    for writer in writers:
        writer.start()
    upgrade(cluster, new)
    switch_over(cluster)
    refuse_to_go_back(cluster, old, new)
    for writer in writers:
        writer.stopping = True
        writer.join()
        demand(not writer.wrong, writer.wrong)
        writer.check()
    count, longest = sum(it.count for it in writers), max(it.longest_s for it in writers)
    print(f"{count} writes, all read back; the longest request took {longest:.1f} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", help="a dhtctl without groups, or the commit, branch or tag to build it from")
    parser.add_argument("new", nargs="?", default=TOP / "target/release/dhtctl", help="the present one")
    arguments = parser.parse_args()
    old, new = program_of(str(arguments.old)), program_of(str(arguments.new))
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(new, pathlib.Path(directory))
        try:
            exercise(cluster, old, new)
        finally:
            for server in cluster.viewleaders + cluster.nodes:
                if server.process:
                    server.process.kill()
                    server.process.wait()


if __name__ == "__main__":
    main()
