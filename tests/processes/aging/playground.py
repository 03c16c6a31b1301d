"""A playground in a temporary directory, and what its processes cost."""

import contextlib
import json
import os
import signal
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

MIB = 1 << 20
Process = dict[str, Any]


class Playground:
    def __init__(self, dhtctl: str, directory: Path) -> None:
        self.dhtctl, self.directory = dhtctl, directory
        self.leaders = ",".join(process["grpc"] for process in self.processes("viewleader"))

    def processes(self, role: str = "") -> list[Process]:
        listed = json.loads((self.directory / "cluster.json").read_text())["processes"]
        return [process for process in listed if role in ("", process["role"])]

    def command(self, *words: object) -> list[str]:
        return [self.dhtctl, *map(str, words), "--leaders", self.leaders]

    def run(self, *words: object) -> str:
        done = subprocess.run(self.command(*words), check=False, capture_output=True, text=True)
        assert done.returncode == 0, f"{words}: {done.stderr}"
        return done.stdout

    def succeeds(self, *words: object) -> bool:
        return subprocess.run(self.command(*words), check=False, capture_output=True).returncode == 0

    def await_health(self) -> None:
        until("the cluster is healthy", lambda: self.succeeds("status"))

    def restart(self, process: Process) -> float:
        """Kills the process. Returns the seconds from the start of its successor until that is ready."""

        def successor() -> Process | None:
            return next((it for it in self.processes() if it["name"] == process["name"] and it["pid"] != process["pid"]), None)

        os.kill(process["pid"], signal.SIGKILL)
        until(f"{process['name']} starts again", successor)
        began = time.monotonic()
        until(f"{process['name']} is ready", lambda: fetch(process, "/readyz") is not None)
        return time.monotonic() - began


@contextlib.contextmanager
def playground(dhtctl: str, *flags: str, settings: dict[str, str] | None = None) -> Iterator[Playground]:
    with tempfile.TemporaryDirectory() as directory:
        command = [dhtctl, "playground", "--restart", "--data-dir", directory, *flags]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=os.environ | (settings or {})) as process:
            try:
                # The examples are printed last.
                assert any("setr" in line for line in process.stdout or []), "the playground ended before it was ready"
                yield Playground(dhtctl, Path(directory))
            finally:
                process.terminate()
                process.communicate()


def until(what: str, holds: Callable[[], object], patience: float = 1800) -> None:
    deadline = time.monotonic() + patience
    while not holds():
        assert time.monotonic() < deadline, f"waited in vain until {what}"
        time.sleep(0.02)


def seconds(work: Callable[[], object]) -> str:
    began = time.monotonic()
    work()
    return f"{time.monotonic() - began:.1f} s"


def fetch(process: Process, path: str) -> str | None:
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{process['http']}{path}", timeout=30) as answer:
            return str(answer.read().decode())
    except OSError:
        return None


def metric(process: Process, name: str) -> float:
    """The sum of the series that begin with `name`."""
    page = fetch(process, "/metrics")
    assert page is not None, f"{process['name']} has no metrics"
    return sum(float(line.split()[-1]) for line in page.splitlines() if line.startswith(name))


def memory_mib(process: Process, field: str = "VmRSS") -> float:
    lines = Path(f"/proc/{process['pid']}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(field)) / 1024


def disk_mib(process: Process, folder: str = "") -> float:
    # A file may go while du runs.
    usage = subprocess.run(["du", "-sk", Path(process["data_dir"], folder)], check=False, capture_output=True, text=True)
    return int(usage.stdout.split()[0]) / 1024
