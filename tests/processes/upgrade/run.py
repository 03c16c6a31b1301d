#!/usr/bin/env python3
"""Upgrades a running cluster from an earlier version, goes back, and upgrades it for good. README.md explains it."""

import argparse
import hashlib
import http.client
import json
import os
import pathlib
import signal
import subprocess
import sys
import tempfile
import threading
import time

TOP = pathlib.Path(__file__).resolve().parents[3]
WRITERS = 8
READY_MAX_S = 60
# Below the ports of outgoing connections, which could take the port of a server that is down.
FIRST_PORT = 17000
OLD_LEVEL, NEW_LEVEL = "0.7", "0.8"


def program_of(version: str) -> pathlib.Path:
    """The program itself, or one that is built from a commit, branch or tag."""
    if pathlib.Path(version).is_file():
        return pathlib.Path(version).resolve()
    source = TOP / "target/upgrade" / version.replace("/", "-")
    if not source.exists():
        subprocess.run(["git", "worktree", "add", "--detach", source, version], cwd=TOP, check=True)
    subprocess.run(["cargo", "build", "--release"], cwd=source, check=True)
    return source / "target/release/dhtctl"


class Server:
    def __init__(self, role: str, number: int, directory: pathlib.Path):
        self.role, self.name = role, f"{role}-{number}"
        port = FIRST_PORT + (0 if role == "viewleader" else 100) + number
        self.grpc, self.http = f"127.0.0.1:{port}", f"127.0.0.1:{port + 50}"
        self.directory = directory / self.name
        self.log = open(directory / f"{self.name}.log", "ab")
        self.process: subprocess.Popen | None = None

    def start(self, program: pathlib.Path, leaders: str, holds: bool = False, joins: bool = False) -> None:
        flags = ["--data-dir", self.directory, "--listen", self.grpc, "--http", self.http]
        flags += ["--leaders" if self.role == "storaged" else "--join" if joins else "--peers", leaders]
        variables = os.environ | ({"DHT_HOLD_PROTOCOL_LEVEL": OLD_LEVEL} if holds else {})
        self.process = subprocess.Popen([program, self.role, *flags], stdout=self.log, stderr=self.log, env=variables)

    def files(self) -> dict[pathlib.Path, bytes]:
        return {path: hashlib.sha256(path.read_bytes()).digest() for path in self.directory.rglob("*") if path.is_file()}

    def await_refusal(self, words: str) -> None:
        code = self.process.wait(timeout=READY_MAX_S)
        line = pathlib.Path(self.log.name).read_text().splitlines()[-1]
        if code == 0 or words not in line:
            sys.exit(f"{self.name} ended with {code}, and does not say `{words}`: {line}")
        print(f"{self.name} with the old version: {line}", flush=True)

    def stop(self) -> None:
        self.process.send_signal(signal.SIGTERM)
        if self.process.wait(timeout=30) != 0:
            sys.exit(f"{self.name} ended with {self.process.returncode}; see {self.log.name}")


class Writer(threading.Thread):
    """Writes ever larger numbers to one key, and reads them back through any node."""

    def __init__(self, number: int, nodes: list[str]):
        super().__init__(daemon=True)
        self.key, self.nodes = f"writer-{number}", nodes
        self.acknowledged, self.sent, self.count = 0, 0, 0
        self.longest_s, self.wrong, self.stopping = 0.0, None, False

    def call(self, method: str, body: bytes | None = None) -> tuple[int, bytes]:
        """Asks one node after the other until one answers."""
        begun = time.monotonic()
        while True:
            for node in self.nodes:
                try:
                    connection = http.client.HTTPConnection(node, timeout=5)
                    connection.request(method, f"/kvs/keys/{self.key}", body, {"Content-Type": "application/json"})
                    answer = connection.getresponse()
                    content = answer.read()
                    connection.close()
                    if answer.status in (200, 201, 404):
                        self.longest_s = max(self.longest_s, time.monotonic() - begun)
                        return answer.status, content
                except OSError:
                    pass
                self.nodes.append(self.nodes.pop(0))
            if time.monotonic() > begun + READY_MAX_S:
                raise TimeoutError(f"{self.key}: no node has answered for {READY_MAX_S} s")
            time.sleep(0.01)

    def run(self) -> None:
        try:
            while not self.stopping:
                self.sent += 1
                self.call("PUT", json.dumps({"value": str(self.sent)}).encode())
                self.acknowledged = self.sent
                self.check()
                self.count += 1
        except Exception as error:  # Reported by the main thread.
            self.wrong = repr(error)

    def check(self) -> None:
        status, content = self.call("GET")
        found = int(json.loads(content)["value"]) if status == 200 else 0
        if found != self.acknowledged:
            raise AssertionError(f"{self.key} is {found}, but {self.acknowledged} was acknowledged")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", help="an earlier dhtctl, or the commit, branch or tag to build it from")
    parser.add_argument("new", nargs="?", default=TOP / "target/release/dhtctl", help="the present one")
    arguments = parser.parse_args()
    old, new = program_of(str(arguments.old)), program_of(str(arguments.new))
    with tempfile.TemporaryDirectory() as directory:
        directory = pathlib.Path(directory)
        viewleaders = [Server("viewleader", number, directory) for number in range(3)]
        nodes = [Server("storaged", number, directory) for number in range(3)]
        servers, leaders = viewleaders + nodes, ",".join(server.grpc for server in viewleaders)
        newcomers = [Server("viewleader", 3, directory), Server("storaged", 3, directory)]

        def await_whole(program: pathlib.Path, what: str) -> None:
            command = [program, "status", "--leaders", leaders, "--output", "json"]
            begun = time.monotonic()
            while time.monotonic() < begun + READY_MAX_S:
                answer = subprocess.run(command, capture_output=True, text=True)
                status = json.loads(answer.stdout) if answer.returncode == 0 else {}
                vote = [member["role"] in ("leader", "follower") for member in status.get("leaders", [])]
                alive = [node["alive"] for node in status.get("nodes", [])]
                if all(vote) and len(alive) == 3 and all(alive) and status["health"] == "healthy" and not status["catching_up"]:
                    return
                time.sleep(0.1)
            log = "\n".join(f"{it.name}: {pathlib.Path(it.log.name).read_text()[-600:]}" for it in servers)
            sys.exit(f"{what}: the cluster is not whole after {READY_MAX_S} s\n{answer.stdout}{answer.stderr}\n{log}")

        def await_level(level: str, held_by: int | None = None) -> None:
            command = [new, "status", "--leaders", leaders, "--output", "json"]
            begun = time.monotonic()
            while time.monotonic() < begun + READY_MAX_S:
                status = json.loads(subprocess.run(command, capture_output=True, text=True).stdout or "{}")
                marked = [server for server in servers if (server.directory / "FORMAT").exists()]
                if level == OLD_LEVEL and (marked or status.get("protocol_level") == NEW_LEVEL):
                    sys.exit(f"the protocol level has risen too early: {status}")
                if status.get("protocol_level") == level and held_by in (None, len(status["protocol_level_held_by"])):
                    if level == OLD_LEVEL or marked == servers:
                        return
                time.sleep(0.1)
            sys.exit(f"the protocol level is not {level}, held back by {held_by} servers: {status}")

        def replace(order: list[Server], program: pathlib.Path, holder: Server | None = None) -> None:
            version = "new" if program == new else "old"
            for server in order:
                await_level(OLD_LEVEL)
                server.stop()
                server.start(program, leaders, holds=server is holder)
                await_whole(program, f"{server.name} with the {version} version")
                print(f"{server.name} runs the {version} version", flush=True)

        try:
            for server in servers:
                server.start(old, leaders)
            await_whole(old, "the beginning")
            writers = [Writer(number, [node.http for node in nodes]) for number in range(WRITERS)]
            for writer in writers:
                writer.start()
            replace(servers, new, holder=viewleaders[0])
            await_level(OLD_LEVEL, held_by=1)
            print(f"{viewleaders[0].name} holds the protocol level at {OLD_LEVEL}", flush=True)
            replace(nodes[::-1] + viewleaders[::-1], old)
            replace(servers, new)
            await_level(NEW_LEVEL, held_by=0)
            print(f"the protocol level has risen to {NEW_LEVEL}", flush=True)
            for server in servers:
                server.stop()
                before = server.files()
                server.start(old, leaders)
                server.await_refusal("a newer version has written it")
                if server.files() != before:
                    sys.exit(f"the old version has changed the directory of {server.name}")
                server.start(new, leaders, holds=True)
                await_whole(old, f"{server.name} with the new version again")
            for server in newcomers:
                server.start(old, leaders, joins=True)
                server.await_refusal(f"the cluster has protocol level {NEW_LEVEL}")
            await_level(NEW_LEVEL, held_by=0)
            subprocess.run([old, "setr", "of-an-old-client", "1", "--leaders", leaders], check=True, capture_output=True)
            for writer in writers:
                writer.stopping = True
            for writer in writers:
                writer.join()
                if writer.wrong:
                    sys.exit(f"{writer.key}: {writer.wrong}")
                writer.check()
            count, longest = sum(it.count for it in writers), max(it.longest_s for it in writers)
            print(f"{count} writes, all read back; the longest request took {longest:.1f} s")
            return 0
        finally:
            for server in servers + newcomers:
                if server.process:
                    server.process.kill()


if __name__ == "__main__":
    sys.exit(main())
