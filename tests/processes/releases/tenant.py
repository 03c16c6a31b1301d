"""What releases from 0.4 on have stored: a tenant with credentials and users, and the archive of a continuous backup."""

import json
import ssl
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from cluster import PATIENCE_S, Cluster
from namespace import encoded

NAME = "shop"
ADDRESS = "127.0.0.1:19191"
# The archive has a point at which this key had another value.
MARK = "key-3"
EARLIER = "an earlier value"


def call(credentials: Path, route: str, **body: object) -> Any:
    context = ssl.create_default_context(cafile=credentials / "ca.pem")
    context.load_cert_chain(credentials / "client.pem", credentials / "client.key")
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
    with opener.open(f"https://{ADDRESS}/v3/{route}", json.dumps(body).encode(), timeout=PATIENCE_S) as answer:
        return json.load(answer)


def is_refused(credentials: Path, route: str, **body: object) -> bool:
    try:
        call(credentials, route, **body)
    except OSError:
        return True
    return False


@contextmanager
def front(cluster: Cluster, directory: Path) -> Iterator[None]:
    command = [cluster.dhtctl, "etcd", "--tenants", ADDRESS, "--log", "error"]
    with subprocess.Popen(command, env=cluster.variables) as process:
        try:
            deadline = time.monotonic() + PATIENCE_S
            while is_refused(directory / "root", "kv/range", key=encoded("any")):
                assert time.monotonic() < deadline, "the tenant is not served"
                time.sleep(0.1)
            yield
        finally:
            process.kill()


def write(cluster: Cluster, directory: Path) -> None:
    """Leaves the credentials of `root`, of the reader `ann`, and `revoked` ones in the directory."""
    cluster.run("namespace", "create", NAME)
    directory.mkdir()
    for user in ("root", "ann"):
        cluster.run("namespace", "credentials", NAME, directory / user, "--user", user)
    issued = json.loads(cluster.run("namespace", "credentials", NAME, directory / "revoked", "--output", "json"))
    cluster.run("namespace", "credentials", NAME, "--revoke", issued["id"])
    root = directory / "root"
    with front(cluster, directory):
        call(root, "kv/put", key=encoded("order"), value=encoded("17"))
        for user, role in (("root", "root"), ("ann", "reader")):
            call(root, "auth/user/add", name=user, password=f"{user}'s password")
            call(root, "auth/role/add", name=role)
            call(root, "auth/user/grant", user=user, role=role)
        call(root, "auth/role/grant", name="reader", perm={"permType": "READ", "key": encoded("order")})
        call(root, "auth/enable")


def ensure_whole(cluster: Cluster, directory: Path) -> None:
    with front(cluster, directory):
        [order] = call(directory / "ann", "kv/range", key=encoded("order"))["kvs"]
        assert order["value"] == encoded("17"), "the tenant's key has changed"
        assert is_refused(directory / "ann", "kv/put", key=encoded("order")), "the tenant's roles are gone"
        assert is_refused(directory / "revoked", "kv/range", key=encoded("order")), "revoked credentials work"
        assert call(directory / "root", "auth/authenticate", name="ann", password="ann's password")["token"]


def points(cluster: Cluster, directory: Path) -> list[str]:
    return cluster.attempt("restore", directory / "archive", "--list", "--output", "raw").stdout.split()


def follow(cluster: Cluster, directory: Path, values: list[str]) -> list[str]:
    """Gives the key `MARK` each value in turn. Returns the time of a point with each."""
    command = [cluster.dhtctl, "backup", "--follow", directory / "archive", "--every", "200ms"]
    times = []
    with subprocess.Popen(command, env=cluster.variables, stderr=subprocess.DEVNULL) as archiver:
        try:
            for value in values:
                # The first new point may be of an instant before the write.
                for _ in range(2):
                    before, deadline = points(cluster, directory), time.monotonic() + PATIENCE_S
                    while points(cluster, directory)[-1:] == before[-1:]:
                        assert time.monotonic() < deadline and archiver.poll() is None, "the archive gets no point"
                        cluster.run("setr", MARK, value)
                    cluster.run("setr", MARK, value)
                times.append(points(cluster, directory)[-1])
        finally:
            archiver.kill()
    return times


def write_archive(cluster: Cluster, directory: Path) -> None:
    present = cluster.run("getr", MARK, "--output", "raw").strip()
    earlier, _ = follow(cluster, directory, [EARLIER, present])
    (directory / "archive.time").write_text(earlier)


def ensure_continued(cluster: Cluster, directory: Path) -> None:
    """An archiver continues the archive, and both its old and its new points can be restored."""
    old = points(cluster, directory)
    [later] = follow(cluster, directory, ["a later value"])
    assert points(cluster, directory)[: len(old)] == old, "points of the archive are gone"
    cluster.run("restore", directory / "archive", "--check")
    for at, value in (((directory / "archive.time").read_text(), EARLIER), (later, "a later value")):
        cluster.run("restore", directory / "archive", "--at", at, "--prefix", MARK, "--yes")
        assert cluster.run("getr", MARK, "--output", "raw").strip() == value, f"the point {at} is wrong"
