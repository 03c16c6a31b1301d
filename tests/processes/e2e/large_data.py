#!/usr/bin/env python3
"""Measures a cluster whose data is five times as large as its memory, page cache included.

    tests/processes/e2e/large_data.py DHTCTL KEYS VALUE_BYTES

Three storage nodes run on redb in one control group, so this needs Linux and root. The data goes to TMPDIR.
"""

import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

NODES = 3
FEW_KEYS = 10_000
SECONDS = 20
RESTART_MAX_SECONDS = 120


@contextlib.contextmanager
def memory_limit(limit_bytes):
    """Yields a function that puts its process under the limit."""
    root = Path("/sys/fs/cgroup")
    parent, setting = (root / "memory", "memory.limit_in_bytes") if (root / "memory").is_dir() else (root, "memory.max")
    group = parent / f"ringleader-{os.getpid()}"
    group.mkdir()
    try:
        (group / setting).write_text(str(limit_bytes))
        yield lambda: (group / "cgroup.procs").write_text("0")
    finally:
        group.rmdir()


class Cluster:
    def __init__(self, dhtctl, directory, enter_limit):
        self.dhtctl, self.file = dhtctl, Path(directory) / "cluster.json"
        command = [dhtctl, "playground", "--restart", "--engine", "redb", "--data-dir", directory]
        self.playground = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, preexec_fn=enter_limit)
        # The examples are printed last.
        if not any("setr" in line for line in self.playground.stdout):
            sys.exit("the playground ended before it was ready")
        self.leaders = ",".join(process["grpc"] for process in self.processes("viewleader"))

    def close(self):
        self.playground.terminate()
        self.playground.communicate()

    def processes(self, role):
        return [process for process in json.loads(self.file.read_text())["processes"] if process["role"] == role]

    def run(self, *words):
        command = [self.dhtctl, *map(str, words), "--leaders", self.leaders, "--output", "json"]
        return subprocess.run(command, capture_output=True, text=True)

    def bench(self, workload, keys, value_bytes):
        done = self.run("bench", workload, "--keys", keys, "--value-bytes", value_bytes, "--seconds", SECONDS)
        if done.returncode:
            sys.exit(f"bench {workload} failed: {done.stdout}{done.stderr}")
        report = json.loads(done.stdout)
        rate, p99, errors = report["per_second"], report["latency_ms"]["p99"], report["errors"] or "none"
        print(f"{workload}, {keys:>10,} keys: {rate:>7,.0f}/s, p99 {p99:6.1f} ms, errors: {errors}", flush=True)
        return rate

    def seconds_to_restart(self):
        """Kills all storage nodes, and waits until keys all over the ring can be read. The playground restarts them."""
        began = time.monotonic()
        for node in self.processes("storaged"):
            os.kill(node["pid"], signal.SIGKILL)
        for number in range(30):
            while self.run("getr", f"bench-{number:08}").returncode:
                if time.monotonic() - began > RESTART_MAX_SECONDS:
                    sys.exit("the cluster does not serve its keys after the restart")
        return time.monotonic() - began


def main(dhtctl, keys, value_bytes):
    memory = keys * value_bytes // 5
    print(f"each node has {keys * value_bytes >> 20} MiB of values and {memory >> 20} MiB of memory", flush=True)
    with memory_limit(NODES * memory) as enter, tempfile.TemporaryDirectory() as directory:
        with contextlib.closing(Cluster(dhtctl, directory, enter)) as cluster:
            # `get` writes all keys before it measures.
            few = {workload: cluster.bench(workload, FEW_KEYS, value_bytes) for workload in ("get", "put")}
            many = {workload: cluster.bench(workload, keys, value_bytes) for workload in few}
            print("ratio: " + ", ".join(f"{workload} {many[workload] / few[workload]:.2f}" for workload in few))
            print(f"serving again {cluster.seconds_to_restart():.1f} s after kill -9 of all nodes")


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))
