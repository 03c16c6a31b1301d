#!/usr/bin/env python3
"""Upgrades the fronts and the backup before the servers: early.py OLD [NEW]. README.md explains it."""

import json
import pathlib
import subprocess
import sys
import tempfile
from contextlib import ExitStack

sys.dont_write_bytecode = True
from fronts import LEADERS, NEW, all_keys, call, put, until
from run import FIRST_PORT, TOP, program_of


def main(old: pathlib.Path, new: pathlib.Path) -> None:
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        archive = f"{directory}/archive"

        def start(*command: object) -> subprocess.Popen[bytes]:
            process = stack.enter_context(subprocess.Popen([str(word) for word in command], stdout=subprocess.DEVNULL))
            stack.callback(process.terminate)
            return process

        def serve(program: pathlib.Path) -> subprocess.Popen[bytes]:
            return start(program, "playground", "--leaders", 1, "--port-base", FIRST_PORT, "--data-dir", f"{directory}/data")

        def points() -> list[str]:
            listed = subprocess.run([new, "restore", archive, "--list", "--json"], capture_output=True, check=False)
            return list(json.loads(listed.stdout)["points"]) if listed.returncode == 0 else []

        def write_and_await_point(key: str) -> str:
            until(lambda: put(NEW, key))
            known = len(points())
            until(lambda: put(NEW, key) and len(points()) >= known + 2)
            return points()[-1]

        servers = serve(old)
        start(new, "etcd", "--listen", f"127.0.0.1:{NEW}", "--log", "error", *LEADERS)
        until(lambda: call(NEW, "maintenance/status"))
        archiver = start(old, "backup", "--follow", archive, *LEADERS)
        moments = [write_and_await_point("all old")]
        archiver.terminate()
        archiver.wait()
        archiver = start(new, "backup", "--follow", archive, *LEADERS)
        moments.append(write_and_await_point("new archiver"))
        servers.terminate()
        servers.wait()
        serve(new)
        moments.append(write_and_await_point("all new"))
        assert archiver.poll() is None, "the archiver has ended"
        archiver.terminate()
        archiver.wait()
        for count, moment in enumerate(moments, 1):
            subprocess.run([new, "restore", archive, "--at", moment, "--namespace", "default", "--yes", *LEADERS], check=True)
            until(lambda count=count: len(all_keys(NEW)) == count)
        print("a new front and a new archiver work with old servers, and through their upgrade")


if __name__ == "__main__":
    main(program_of(sys.argv[1]), program_of(sys.argv[2] if len(sys.argv) > 2 else str(TOP / "target/release/dhtctl")))
