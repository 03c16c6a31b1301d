#!/usr/bin/env python3
"""A continuous backup into SeaweedFS on loopback: with outages, slow answers, and more objects than one listing returns.

    tests/foreign/bucket/run.py target/release/dhtctl

It needs `weed`, which conda-forge has in the package seaweedfs.
"""

import json
import os
import random
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from datetime import datetime
from pathlib import Path

TARGET = "s3://backups/prod"
LISTING_MAX = 1000


def until(what: str, holds: Callable[[], object], seconds: float = 90) -> None:
    deadline = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < deadline, f"not within {seconds} s: {what}"
        time.sleep(0.2)


class Link:
    """Stands between the backup and the bucket."""

    def __init__(self, port: int) -> None:
        self.bucket, self.server = ("127.0.0.1", port), socket.create_server(("127.0.0.1", 0))
        self.is_cut, self.delay_s = False, 0.0
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        while True:
            near = self.server.accept()[0]
            with suppress(OSError):
                far = socket.create_connection(self.bucket)
                for ends in (near, far, False), (far, near, True):
                    ends[1].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=self.copy, args=ends, daemon=True).start()

    def copy(self, source: socket.socket, sink: socket.socket, is_answer: bool) -> None:
        with suppress(OSError):
            while (data := source.recv(1 << 20)) and not self.is_cut:
                time.sleep(self.delay_s * is_answer)
                sink.sendall(data)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


class Site:
    """A bucket, and clusters."""

    def __init__(self, work: Path, stack: ExitStack) -> None:
        self.work, self.stack, self.program = work, stack, str(Path(sys.argv[1]).resolve())
        self.base = random.randrange(14000, 19000)
        self.link = Link(self.base)
        self.env = {name: value for name, value in os.environ.items() if not name.startswith(("DHT_", "AWS_"))} | {
            "AWS_ENDPOINT_URL": f"http://127.0.0.1:{self.link.server.getsockname()[1]}",
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_SECRET_ACCESS_KEY": "secret",
            "AWS_REGION": "test",
        }
        identity = {"name": "test", "credentials": [{"accessKey": "test", "secretKey": "secret"}], "actions": ["Admin"]}
        (work / "s3.json").write_text(json.dumps({"identities": [identity]}))
        (work / "key").write_text(random.randbytes(32).hex())
        ports = [f"-{name}.port={self.base + number}" for number, name in enumerate(["s3", "master", "volume", "filer"])]
        flags = "-dir=. -ip=127.0.0.1 -s3 -s3.config=s3.json -s3.port.iceberg=0 -master.telemetry=false -master.volumeSizeLimitMB=64"
        self.start("weed", "server", *flags.split(), *ports)
        until("the bucket exists", lambda: "created" in self.weed("s3.bucket.create -name backups"))

    def weed(self, line: str) -> str:
        shell = ["timeout", "10", "weed", "shell", f"-master=127.0.0.1:{self.base + 1}", f"-filer=127.0.0.1:{self.base + 3}"]
        return subprocess.run(shell, input=line + "\n", capture_output=True, text=True, check=False).stdout

    def start(self, *command: str) -> "subprocess.Popen[bytes]":
        with (self.work / f"{command[1]}.log").open("a") as log:
            process = subprocess.Popen(command, cwd=self.work, env=self.env, stdout=log, stderr=log, start_new_session=True)
        self.stack.callback(self.kill, process)
        return process

    @staticmethod
    def kill(process: "subprocess.Popen[bytes]") -> None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    def new_cluster(self, name: str) -> None:
        self.start(self.program, "playground", "--leaders=1", f"--data-dir={name}", f"--port-base={random.randrange(20000, 23000)}")
        listed = self.work / name / "cluster.json"
        until("the cluster is listed", listed.exists)
        self.env["DHT_LEADERS"] = json.loads(listed.read_text())["processes"][0]["grpc"]
        until("the cluster serves", lambda: self.attempt("status").returncode == 0)

    def attempt(self, line: str, **env: str) -> "subprocess.CompletedProcess[str]":
        command = [self.program, *line.split()]
        return subprocess.run(command, cwd=self.work, env=self.env | env, capture_output=True, text=True, timeout=300, check=False)

    def run(self, line: str) -> str:
        ended = self.attempt(line)
        assert ended.returncode == 0, f"{line}: {ended.stderr}"
        return ended.stdout

    def age_ms(self) -> float:
        backups = json.loads(self.attempt("status --output json").stdout)["backups"]
        return float("inf") if not backups or backups[0]["age_ms"] is None else float(backups[0]["age_ms"])


def check(site: Site) -> None:
    keyed = f"{TARGET} --key-file key"
    site.new_cluster("first")
    site.run("range_insert 5000")
    refused = site.attempt(f"backup --follow {keyed}", AWS_SECRET_ACCESS_KEY="wrong")
    assert refused.returncode == 3, refused
    assert "SignatureDoesNotMatch" in refused.stderr, refused
    until("the bucket takes objects", lambda: site.attempt(f"backup s3://backups/once-{time.time()}").returncode == 0)
    archiver = site.start(site.program, "backup", "--follow", "--every=100ms", *keyed.split())
    writes: list[tuple[float, float]] = []

    def write_for(seconds: float) -> None:
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            began = time.time()
            site.run("incr count")
            writes.append((began, time.time()))
            time.sleep(0.03)

    write_for(5)
    site.link.is_cut = True
    write_for(70)
    assert "was last current 1 min ago" in site.attempt("status").stdout
    site.link.is_cut, site.link.delay_s = False, 2
    write_for(20)
    site.link.delay_s = 0
    until("it has caught up", lambda: site.age_ms() < 2000)
    assert archiver.poll() is None
    while len(site.weed("fs.ls /buckets/backups/prod").split()) <= LISTING_MAX + 50:
        assert time.time() < writes[0][0] + 600, "objects are merged faster than they come; use a release build on an idle machine"
        write_for(10)
    site.kill(archiver)
    objects = json.loads(site.run(f"restore --check {keyed} --output json"))["objects"]
    assert objects > LISTING_MAX

    points = site.run(f"restore --list {keyed} --output raw").split()
    for point in [*random.sample(points, 5), points[-1]]:
        at = datetime.fromisoformat(point).timestamp()
        site.run(f"restore {keyed} --at {point} --prefix count --delete --yes")
        count = int(site.attempt("getr count --output raw").stdout or 0)
        assert sum(ended < at - 0.01 for _, ended in writes) <= count <= sum(began < at + 0.01 for began, _ in writes), (point, count)
    exported = site.run("export")
    site.new_cluster("second")
    site.run(f"restore {keyed}")
    assert site.run("export") == exported
    print(f"it holds: {len(points)} points in {objects} objects")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory, ExitStack() as processes:
        try:
            check(Site(Path(directory), processes))
        except AssertionError:
            for log in Path(directory).glob("*.log"):
                print(f"== {log.name}", *log.read_text().splitlines()[-10:], sep="\n")
            raise
