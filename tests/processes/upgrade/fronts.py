#!/usr/bin/env python3
"""Runs an etcd front of an earlier version beside one of the present version: fronts.py OLD [NEW]. README.md explains it."""

import base64
import json
import pathlib
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

sys.dont_write_bytecode = True
from run import FIRST_PORT, READY_MAX_S, TOP, program_of

LEADERS = ["--leaders", f"127.0.0.1:{FIRST_PORT}"]
OLD, NEW = FIRST_PORT + 900, FIRST_PORT + 901
LEASE, TTL_S = 7, 3


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def call(port: int, route: str, **body: object) -> Any:
    request = urllib.request.Request(f"http://127.0.0.1:{port}/v3/{route}", json.dumps(body).encode())
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=READY_MAX_S) as answer:
        return json.load(answer)


def put(port: int, key: str, value: str = "", lease: int = 0) -> int:
    return int(call(port, "kv/put", key=encoded(key), value=encoded(value), lease=lease)["header"]["revision"])


def all_keys(port: int) -> Any:
    return call(port, "kv/range", key=encoded("\0"), range_end=encoded("\0")).get("kvs", [])


def until(holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + READY_MAX_S
    while True:
        try:
            if holds():
                return
        except OSError:
            pass
        assert time.monotonic() < deadline, "not in time"
        time.sleep(0.1)


def write_together() -> None:
    """Enough for checkpoints. Each front compacts, renews, and deletes more than it can without waiting in line."""
    revisions: list[int] = []
    writers = [
        threading.Thread(target=lambda port=port: revisions.extend(put(port, f"of-{port}", "x" * 20_000) for _ in range(1000)))
        for port in (OLD, NEW)
    ]
    call(NEW, "lease/grant", ID=LEASE, TTL=TTL_S)
    put(OLD, "lock", lease=LEASE)
    for writer in writers:
        writer.start()
    while any(writer.is_alive() for writer in writers):
        for port in (OLD, NEW):
            assert call(port, "lease/keepalive", ID=LEASE)["result"]["TTL"] == str(TTL_S), "the lease has ended"
            call(port, "kv/compaction", revision=put(port, "compacted"))
    assert len(set(revisions)) == 2000, "a write has failed, or a revision was used twice"
    for port, other in ((OLD, NEW), (NEW, OLD)):
        for first in range(0, 3000, 100):
            call(other, "kv/txn", success=[{"request_put": {"key": encoded(f"bulk/{first + it}")}} for it in range(100)])
        assert call(port, "kv/deleterange", key=encoded("bulk/"), range_end=encoded("bulk0"))["deleted"] == "3000"
    until(lambda: len(all_keys(OLD)) == 3)
    assert all_keys(OLD) == all_keys(NEW), "the fronts have different keys"
    assert len({call(port, "maintenance/status")["dbSize"] for port in (OLD, NEW)}) == 1, "they count the quota differently"


def main(old: pathlib.Path, new: pathlib.Path) -> None:
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:

        def start(*command: object) -> subprocess.Popen[bytes]:
            process = stack.enter_context(subprocess.Popen([str(word) for word in command], stdout=subprocess.DEVNULL))
            stack.callback(process.terminate)
            return process

        def front(port: int) -> subprocess.Popen[bytes]:
            process = start(old if port == OLD else new, "etcd", "--listen", f"127.0.0.1:{port}", "--log", "error", *LEADERS)
            until(lambda: call(port, "maintenance/status"))
            return process

        def operate(program: pathlib.Path, line: str) -> bytes:
            return subprocess.check_output([program, *line.split(), *LEADERS])

        start(new, "playground", "--leaders", 1, "--port-base", FIRST_PORT, "--data-dir", directory)
        fronts = {port: front(port) for port in (OLD, NEW)}
        operate(new, "namespace set default --quota 500MiB")
        write_together()
        keys = all_keys(NEW)
        for port, process in fronts.items():
            process.kill()
            process.wait()
            front(port)
            assert all_keys(port) == keys, "a front misreads what the other version has stored"
        known, present = (json.loads(operate(program, "namespace list --output json"))["namespaces"] for program in (old, new))
        assert all(then.items() <= now.items() for then, now in zip(known, present, strict=True)), "a setting was lost"

        last = put(OLD, "last")
        operate(new, "namespace remove default --yes")
        assert b"no namespaces" in operate(old, "namespace list")
        operate(new, "namespace create default")
        for port in (OLD, NEW):
            until(lambda port=port: all_keys(port) == [])
        assert last < put(OLD, "first") == put(NEW, "second") - 1, "a revision is used twice"
        print("fronts of both versions serve one namespace")


if __name__ == "__main__":
    main(program_of(sys.argv[1]), program_of(sys.argv[2] if len(sys.argv) > 2 else str(TOP / "target/release/dhtctl")))
