#!/usr/bin/env python3
"""Prints a table of what a node costs with more and more small keys.

tests/processes/aging/sizes.py DHTCTL KEYS…
"""

import json
import math
import os
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from typing import TextIO, cast

from playground import (
    Playground,
    Process,
    disk_mib,
    fetch,
    memory_mib,
    metric,
    playground,
    seconds,
    until,
)

MEMORY = "256MiB"
VALUE = "v" * 100
PATIENCE = ["--timeout", "30m"]


def key(number: int) -> str:
    """Every tenth key stays to the end."""
    return f"{'gone' if number % 10 else 'kept'}/{number:010}"


def await_engine(node: Process) -> None:
    until("the engine has all writes", lambda: metric(node, "storaged_unapplied_bytes") == 0)


def load(cluster: Playground, keys: int) -> None:
    with subprocess.Popen(cluster.command("import"), stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True) as importer:
        cast("TextIO", importer.stdin).writelines(f'{{"key":"{key(number)}","value":"{VALUE}"}}\n' for number in range(keys))
    assert importer.returncode == 0


def compact(cluster: Playground, node: Process) -> Iterator[tuple[str, str]]:
    ended, waits = threading.Event(), []

    def read() -> None:
        while not ended.wait(0.01):
            began = time.monotonic()
            found = fetch(node, f"/kvs/keys/{key(len(waits) * 10)}")
            waits.append(time.monotonic() - began if found else math.inf)

    reader = threading.Thread(target=read)
    reader.start()
    try:
        yield "compact", seconds(lambda: cluster.run("node", "compact", "n1", *PATIENCE))
    finally:
        ended.set()
        reader.join()
    assert max(waits) < math.inf, "a read has failed"
    yield "… longest get meanwhile", f"{max(waits):.2f} s"
    yield "… store afterwards", f"{disk_mib(node, 'state'):,.0f} MiB"


def refill(cluster: Playground) -> None:
    def is_complete() -> bool:
        time.sleep(0.2)
        return bool(json.loads(cluster.run("rebalance", "status", "--json"))["complete"])

    cluster.run("cluster", "set", "replication", 2)
    time.sleep(1)
    until("the second replica is full", is_complete)


def measure(dhtctl: str, keys: int) -> Iterator[tuple[str, str]]:
    with playground(dhtctl, "--leaders", "1", "--storage", "1", "--memory", MEMORY, settings={"DHT_REPLICATION": "1"}) as cluster:
        [node] = cluster.processes("storaged")
        yield "import", seconds(lambda: load(cluster, keys))
        await_engine(node)
        yield "memory, and its peak", f"{memory_mib(node):,.0f} MiB, {memory_mib(node, 'VmHWM'):,.0f} MiB"
        yield "store", f"{disk_mib(node, 'state'):,.0f} MiB"
        yield "restart after `kill -9`", f"{cluster.restart(node):.1f} s"
        cluster.await_health()
        [node] = cluster.processes("storaged")
        yield from compact(cluster, node)
        folder = cluster.directory / "second"
        command = cluster.command("storaged", "--data-dir", folder, "--listen", "127.0.0.1:23590", "--http", "127.0.0.1:23591")
        cluster.run("rebalance", "pause")
        with subprocess.Popen(command, stderr=subprocess.DEVNULL, env=os.environ | {"DHT_MEMORY": MEMORY}) as second:
            try:
                until("the second node has joined", lambda: "23590" in cluster.run("nodes"))
                yield "fill a second replica", seconds(lambda: (cluster.run("rebalance", "resume"), refill(cluster)))
                yield "delete nine tenths, on both", seconds(lambda: cluster.run("delr", "--prefix", "gone/"))
                yield "… until the engine has that", seconds(lambda: await_engine(node))
                assert int(cluster.run("count", "--output", "raw")) == keys // 10
            finally:
                second.kill()


def main(dhtctl: str, sizes: list[int]) -> None:
    rows: dict[str, list[str]] = {}
    for keys in sizes:
        for what, figure in measure(dhtctl, keys):
            print(f"{keys:,} keys: {what}: {figure}", file=sys.stderr, flush=True)
            rows.setdefault(what, []).append(figure)
    for cells in [["", *(f"{keys:,} keys" for keys in sizes)], ["---"] * (len(sizes) + 1), *([what, *row] for what, row in rows.items())]:
        print("| " + " | ".join(cells) + " |")


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    main(sys.argv[1], [int(keys) for keys in sys.argv[2:]])
