"""The fixtures that the package gives to the tests of other programs."""

import socket
import subprocess
import sys

import pytest
import ringleader
from conftest import DHTCTL, until


@pytest.mark.parametrize("turn", range(2))
def test_the_fixture_gives_each_test_an_empty_cluster(ringleader_client, turn):
    with ringleader.Client() as own:
        assert own.incr("visits") == 1
    assert ringleader_client.get("visits") == b"1"


@pytest.fixture(scope="module")
def forgotten():
    """Keeps clients alive beyond their tests, as the global variables of a program do."""
    return []


@pytest.mark.parametrize("turn", range(2))
def test_the_locks_of_one_test_dont_block_the_next(ringleader_client, forgotten, turn):
    assert [ringleader_client.leader(name) for name in ("renewed", "without-lease")] == [None, None]
    own = ringleader.Client()
    forgotten.append((own, own.lock("renewed", ttl=600).__enter__()))
    subprocess.run([DHTCTL, "lock_get", "without-lease", "me"], check=True, timeout=60)


def test_the_cluster_ends_with_a_killed_pytest(tmp_path):
    (tmp_path / "test_dies.py").write_text(
        "import os, pathlib\n"
        "def test_dies(ringleader_cluster):\n"
        "    pathlib.Path('address').write_text(ringleader_cluster)\n"
        "    os.kill(os.getpid(), 9)\n"
    )
    subprocess.run([sys.executable, "-m", "pytest", "--basetemp", tmp_path / "base"], cwd=tmp_path, check=False)
    host, port = (tmp_path / "address").read_text().split(":")

    def has_ended():
        with socket.socket() as probe:
            return probe.connect_ex((host, int(port))) != 0

    until(has_ended, 20)
