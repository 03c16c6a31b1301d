"""Fixtures that give a program's own tests a cluster. pytest finds them by itself."""

import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from . import _supervisor
from ._blocking import Client
from ._waiting import finish

START_SECONDS = 60
ATTEMPTS = 3
"""Test processes that start together may choose the same ports."""


def start(dhtctl: str, directory: Path) -> tuple[subprocess.Popen[bytes], str | None]:
    """The playground, and its addresses unless it has failed."""
    log = directory / "playground.log"
    variables = {name: value for name, value in os.environ.items() if not name.startswith("DHT_")}
    command = [dhtctl, "playground", "--leaders", "1", "--storage", "1", "--data-dir", str(directory / "cluster")]
    command = [sys.executable, "-I", _supervisor.__file__, str(os.getpid()), *command]
    with log.open("wb") as output:
        playground = subprocess.Popen(command, env=variables, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    end = time.monotonic() + START_SECONDS
    while playground.poll() is None and time.monotonic() < end:
        if found := re.search(r"export DHT_LEADERS=(\S+)\n", log.read_text()):
            return playground, found[1]
        time.sleep(0.05)
    return playground, None


@pytest.fixture(scope="session")  # type: ignore[untyped-decorator, unused-ignore]  # untyped where pytest is missing
def ringleader_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of a cluster that runs until pytest ends."""
    missing = "can't start a cluster: dhtctl was not found; put it on PATH, or its path into DHTCTL"
    dhtctl = shutil.which(os.environ.get("DHTCTL") or "dhtctl") or pytest.fail(missing, pytrace=False)
    for _ in range(ATTEMPTS):
        directory = tmp_path_factory.mktemp("ringleader")
        playground, leaders = start(dhtctl, directory)
        try:
            if leaders is not None:
                yield leaders
                return
        finally:
            playground.terminate()
            playground.wait()
    pytest.fail(f"can't start a cluster: {(directory / 'playground.log').read_text()}", pytrace=False)


@pytest.fixture  # type: ignore[untyped-decorator, unused-ignore]
def ringleader_client(ringleader_cluster: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    """A client of that cluster, without keys, leases and locks. During the test, `Client()` and `dhtctl` find the same cluster."""
    for name in [name for name in os.environ if name.startswith("DHT_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("DHT_LEADERS", ringleader_cluster)
    with Client(ringleader_cluster) as client:
        finish(client._connection().end_leases_and_locks())
        finish(client._connection().delete_prefix(b"", (None, [])))
        yield client
