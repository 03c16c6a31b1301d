#!/usr/bin/env python3
"""Runs viewleaders of two versions in one group, with a leader of each. README.md explains it."""

import argparse
import itertools
import json
import pathlib
import queue
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from typing import TypeVar

import grpc
from run import FIRST_PORT, READY_MAX_S, TOP, program_of

sys.path.append(str(TOP / "proto"))
messages, services = grpc.protos_and_services("coordination.proto")

# A snapshot replaces the log after 1,000 entries, and 200 of them are kept.
ENTRIES_FOR_SNAPSHOT = 1250
LEASE_MS = 3_600_000

T = TypeVar("T")


def wait_for(what: str, find: Callable[[], T | None]) -> T:
    end = time.monotonic() + READY_MAX_S
    while time.monotonic() < end:
        if found := find():
            return found
        time.sleep(0.2)
    raise TimeoutError(f"waited {READY_MAX_S} s for {what}")


def address(member: int) -> str:
    return f"127.0.0.1:{FIRST_PORT + member}"


class Group:
    """Members 1 to 3 found the group. Later ones join it."""

    def __init__(self, client: pathlib.Path, directory: pathlib.Path):
        self.client, self.directory = client, directory
        self.running: dict[int, subprocess.Popen[bytes]] = {}
        self.programs: dict[int, pathlib.Path] = {}
        self.leases: set[int] = set()
        self.counter = itertools.count(1)

    def start(self, member: int, program: pathlib.Path) -> None:
        self.programs[member] = program
        flags = ["--data-dir", str(self.directory / str(member)), "--listen", address(member)]
        flags += ["--http", address(50 + member), "--peers" if member <= 3 else "--join", ",".join(map(address, (1, 2, 3)))]
        with open(self.directory / f"{member}.log", "ab") as log:
            self.running[member] = subprocess.Popen([program, "viewleader", *flags], stdout=log, stderr=log)

    def kill(self, member: int) -> None:
        process = self.running.pop(member)
        if process.poll() is not None:
            raise RuntimeError(f"member {member} has ended by itself with {process.returncode}")
        process.kill()
        process.wait()

    def dhtctl(self, *words: str) -> subprocess.CompletedProcess[str]:
        leaders = ",".join(map(address, self.running))
        command = [self.client, *words, "--leaders", leaders, "--output", "json"]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def leader_if_settled(self) -> int | None:
        """The leader, if all other running members vote and have applied nearly as much."""
        members = [it for it in json.loads(self.dhtctl("leaders").stdout or "[]") if it["id"] in self.running]
        if sorted(it["role"] for it in members) != ["follower"] * (len(self.running) - 1) + ["leader"]:
            return None
        applied = [it["last_applied"] for it in members]
        return next(it["id"] for it in members if it["role"] == "leader") if max(applied) - min(applied) < 10 else None

    def leader(self) -> int:
        return wait_for("a leader that all members follow", self.leader_if_settled)

    def grant(self, count: int) -> None:
        """Grants leases one by one, so that each takes an entry of the log."""
        wanted = len(self.leases) + count

        def grant_at_leader() -> bool:
            before = len(self.leases)
            requests: queue.Queue[object] = queue.Queue()
            with grpc.insecure_channel(address(self.leader()), [("grpc.enable_http_proxy", 0)]) as channel:
                replies = services.CoordinationStub(channel).Coordinate(iter(requests.get, None))
                while len(self.leases) < wanted:
                    number = next(self.counter)
                    grant = messages.GrantLease(client=7, counter=number, ttl_ms=LEASE_MS)
                    requests.put(messages.CoordinationRequest(number=number, grant=grant))
                    reply = next(replies)
                    if not reply.HasField("granted"):
                        break
                    if reply.granted.lease in self.leases:
                        raise RuntimeError(f"lease {reply.granted.lease} was granted twice")
                    self.leases.add(reply.granted.lease)
                requests.put(None)
            return len(self.leases) > before

        while len(self.leases) < wanted:
            wait_for("another lease", grant_at_leader)

    def check_leases(self) -> None:
        listed = wait_for("the list of leases", lambda: self.dhtctl("lease", "list").stdout)
        if lost := self.leases - {it["lease"] for it in json.loads(listed)}:
            raise RuntimeError(f"{len(lost)} leases are lost, among them {min(lost)}")

    def elect(self, member: int) -> None:
        """Lets the member lead: the third one misses an entry, so it can't win when the leader is killed."""
        while (leader := self.leader()) != member:
            (third,) = {1, 2, 3} - {member, leader}
            self.kill(third)
            self.grant(1)
            self.kill(leader)
            self.start(third, self.programs[third])
            self.leader()
            self.start(leader, self.programs[leader])
        self.check_leases()

    def send_snapshot(self, sender: int, member: int, program: pathlib.Path) -> None:
        """Stops the member until the others have purged what it lacks."""
        self.kill(member)
        self.grant(ENTRIES_FOR_SNAPSHOT)
        # A busy machine causes elections.
        while (leader := self.leader()) != sender:
            self.kill(leader)
            self.start(leader, self.programs[leader])
        self.start(member, program)
        self.leader()

    def join_and_remove(self, member: int, program: pathlib.Path) -> None:
        self.start(member, program)
        self.leader()
        wait_for("the removal", lambda: self.dhtctl("leaders", "remove", str(member)).returncode == 0)
        self.running[member].wait(READY_MAX_S)
        del self.running[member]


def exercise(group: Group, old: pathlib.Path, new: pathlib.Path) -> None:
    for member in (1, 2, 3):
        group.start(member, old)
    group.grant(3)
    group.elect(1)
    group.send_snapshot(1, 3, new)
    group.join_and_remove(4, new)
    print("an old leader has sent its snapshot to new members, and has added and removed one", flush=True)
    group.elect(3)
    group.send_snapshot(3, 2, old)
    group.join_and_remove(5, old)
    print("a new leader has done the same for old members", flush=True)
    group.elect(2)
    print("the old member that got that snapshot leads", flush=True)
    group.kill(3)
    group.start(3, old)
    group.elect(3)
    print(f"the new member leads with the old version again, and has all {len(group.leases)} leases")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", help="an earlier dhtctl, or the commit, branch or tag to build it from")
    parser.add_argument("new", nargs="?", default=TOP / "target/release/dhtctl", help="the present one")
    arguments = parser.parse_args()
    old, new = program_of(str(arguments.old)), program_of(str(arguments.new))
    with tempfile.TemporaryDirectory() as directory:
        group = Group(old, pathlib.Path(directory))
        try:
            exercise(group, old, new)
        except Exception:
            for log in sorted(group.directory.glob("*.log")):
                print(f"member {log.stem}: {log.read_text()[-1000:]}", file=sys.stderr)
            raise
        finally:
            for process in group.running.values():
                process.kill()
                process.wait()


if __name__ == "__main__":
    main()
