"""Playgrounds of $DHTCTL. run.sh says how these tests run."""

import json
import os
import signal
import subprocess
import sys
import textwrap
import time
import uuid
from contextlib import contextmanager
from pathlib import Path

import pytest
import ringleader

DHTCTL = os.environ["DHTCTL"]


def until(holds, seconds=60):
    deadline = time.monotonic() + seconds
    while not (result := holds()):
        assert time.monotonic() < deadline, f"still waiting after {seconds} s"
        time.sleep(0.05)
    return result


class Playground:
    def __init__(self, directory, variables):
        self.directory, self.variables = directory, variables
        self.leaders = variables["DHT_LEADERS"]

    def dhtctl(self, line, check=True):
        return subprocess.run([DHTCTL, *line.split()], env=os.environ | self.variables, text=True, capture_output=True, check=check)

    def pids(self, role):
        processes = json.loads((self.directory / "cluster/cluster.json").read_text())["processes"]
        return {process["grpc"]: process["pid"] for process in processes if process["role"] == role}

    def kill_a_node(self):
        os.kill(next(iter(self.pids("storaged").values())), signal.SIGKILL)

    def kill_the_primary_of(self, key):
        primary = json.loads(self.dhtctl(f"route {key} --json").stdout)["replicas"][0]
        os.kill(self.pids("storaged")[primary["address"]], signal.SIGKILL)

    def kill_the_leading_viewleader(self):
        members = json.loads(self.dhtctl("status --json", check=False).stdout)["leaders"]
        (address,) = [member["address"] for member in members if member["role"] == "leader"]
        os.kill(self.pids("viewleader")[address], signal.SIGKILL)

    def script(self, text):
        """A Python program with the variables that the playground has printed."""
        command = [sys.executable, "-c", "import ringleader\ndb = ringleader.Client()\n" + textwrap.dedent(text)]
        return subprocess.Popen(command, env=os.environ | self.variables, text=True, stdout=subprocess.PIPE, stderr=subprocess.PIPE)


@contextmanager
def playground(directory: Path, port: int, *flags):
    log = directory / "log"
    with log.open("w") as output:
        command = [DHTCTL, "playground", "--data-dir", directory / "cluster", "--port-base", str(port), *flags]
        process = subprocess.Popen(command, stdout=output, stderr=output)
    try:
        until(lambda: "export DHT_LEADERS" in log.read_text() or process.poll() is not None)
        assert process.poll() is None, log.read_text()
        time.sleep(0.2)
        words = [word for line in log.read_text().splitlines() if line.strip().startswith("export ") for word in line.split()[1:]]
        yield Playground(directory, {name: value.strip("'\"") for name, _, value in (word.partition("=") for word in words) if "DHT_" in name})
    finally:
        process.terminate()
        process.wait(60)


@pytest.fixture(autouse=True, scope="session")
def no_variables():
    for name in [name for name in os.environ if name.startswith("DHT_")]:
        del os.environ[name]


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    with playground(tmp_path_factory.mktemp("shared"), 15000, "--leaders", "1", "--storage", "1") as started:
        yield started


@pytest.fixture
def db(cluster):
    with ringleader.Client(cluster.leaders) as client:
        yield client


@pytest.fixture
def other_db(cluster):
    with ringleader.Client(cluster.leaders) as client:
        yield client


@pytest.fixture
def key():
    return uuid.uuid4().hex.encode()
