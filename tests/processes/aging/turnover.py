"""One round of use. Each function makes things under new names, and ends them all."""

import json
import socket
import ssl
import tempfile
import urllib.request
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import ringleader
from playground import Playground

BATCH = 100
VALUE = "v" * 100


def in_parallel(work: Callable[[int], object], numbers: Iterable[int]) -> None:
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(work, numbers))


def put_batch(tx: ringleader.Transaction, prefix: str, ttl: float | None = None, lease: ringleader.Lease | None = None) -> None:
    for number in range(BATCH):
        tx.put(f"{prefix}/{number}", VALUE, ttl=ttl, lease=lease)


def keys(db: ringleader.Client, tag: str, lasting: ringleader.Lease) -> None:
    """Keys that are deleted or overwritten long before their lifetimes end, and keys that expire."""

    def batch(number: int) -> None:
        prefix = f"{{{tag}-{number}}}"
        db.transact(partial(put_batch, prefix=f"{prefix}/plain"))
        db.transact(partial(put_batch, prefix=f"{prefix}/day", ttl=86_400))
        db.transact(partial(put_batch, prefix=f"{prefix}/claim", lease=lasting))
        db.transact(partial(put_batch, prefix=f"{prefix}/kept", ttl=86_400))
        db.transact(partial(put_batch, prefix=f"{prefix}/kept"))
        assert db.delete_prefix(prefix) == 4 * BATCH
        db.transact(partial(put_batch, prefix=f"{prefix}/second", ttl=1))

    in_parallel(batch, range(200))


def leases_and_locks(db: ringleader.Client, tag: str) -> None:
    def one(number: int) -> None:
        with db.lease() as lease:
            db.put(f"{tag}/leased/{number}", VALUE, lease=lease)
        with db.lock(f"{tag}/{number}"):
            db.put(f"{tag}/fenced/{number}", VALUE)
            db.delete(f"{tag}/fenced/{number}")

    in_parallel(one, range(1000))


def clients_and_watches(cluster: Playground, tag: str) -> None:
    def one(number: int) -> None:
        with ringleader.Client(cluster.leaders) as db, db.watch(prefix=f"{tag}/watched/{number}/") as watch:
            db.put(f"{tag}/watched/{number}/key", VALUE)
            assert watch.next(30)
            db.delete(f"{tag}/watched/{number}/key")

    in_parallel(one, range(300))


def users(cluster: Playground, tag: str) -> None:
    for number in range(15):
        cluster.run("user", "add", f"{tag}-{number}", "--allow", "read,write:app/")
        cluster.run("user", "remove", f"{tag}-{number}")


def tenants(cluster: Playground, tag: str) -> None:
    fronts = [front["tenants"] for front in cluster.processes() if front.get("tenants")]

    def one(number: int) -> None:
        name = f"{tag}-{number}"
        cluster.run("namespace", "create", name)
        with tempfile.TemporaryDirectory() as folder:
            cluster.run("namespace", "credentials", name, f"{folder}/own")
            context = ssl.create_default_context(cafile=f"{folder}/own/ca.pem")
            context.load_cert_chain(f"{folder}/own/client.pem", f"{folder}/own/client.key")
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
        for front in fronts:
            with opener.open(f"https://{front}/v3/kv/put", json.dumps({"key": "YQ==", "value": "YQ=="}).encode(), timeout=30) as answer:
                assert "header" in json.load(answer)
        cluster.run("namespace", "remove", name, "--yes")

    in_parallel(one, range(100))


def node(cluster: Playground) -> None:
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    with tempfile.TemporaryDirectory() as folder:
        cluster.run("add_server", address, "--data-dir", f"{folder}/node")
        cluster.run("rm_server", address)


def steps(cluster: Playground, db: ringleader.Client, lasting: ringleader.Lease, tag: str) -> list[partial[None]]:
    return [
        partial(node, cluster),
        partial(keys, db, tag, lasting),
        partial(leases_and_locks, db, tag),
        partial(clients_and_watches, cluster, tag),
        partial(users, cluster, tag),
        partial(tenants, cluster, tag),
    ]
