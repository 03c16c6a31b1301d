"""The etcd namespace that releases from 0.3 on have stored: a checkpoint, and a log with every kind of change after it."""

import base64
import json
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

ADDRESS = "127.0.0.1:19190"
NAME = "kept"
LEASE = "77"
PATIENCE_S = 60

Call = Callable[..., Any]


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def call(route: str, **body: object) -> Any:
    request = urllib.request.Request(f"http://{ADDRESS}/v3/{route}", json.dumps(body).encode())
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=PATIENCE_S) as answer:
        return json.load(answer)


def put(key: str, value: str, lease: str = "0") -> int:
    return int(call("kv/put", key=encoded(key), value=encoded(value), lease=lease)["header"]["revision"])


def keys_at(revision: int) -> Any:
    return call("kv/range", key=encoded("\0"), range_end=encoded("\0"), revision=revision)["kvs"]


@contextmanager
def front(dhtctl: str, variables: Mapping[str, str]) -> Iterator[None]:
    command = [dhtctl, "etcd", "--listen", ADDRESS, "--namespace", NAME, "--log", "error"]
    with subprocess.Popen(command, env=variables) as process:
        try:
            deadline = time.monotonic() + PATIENCE_S
            while not is_serving():
                assert time.monotonic() < deadline, "the front does not serve"
                time.sleep(0.1)
            yield
        finally:
            process.kill()


def is_serving() -> bool:
    try:
        return bool(call("maintenance/status"))
    except OSError:
        return False


def write(has_checkpoint: Callable[[], bool]) -> dict[str, Any]:
    """Returns what clients see: the keys at some revisions."""
    call("lease/grant", ID=LEASE, TTL=864_000)
    put("leased", "yes", LEASE)
    put("grüße", "☃")
    while not has_checkpoint():
        call("kv/compaction", revision=put("large", "0123456789" * 100_000))
        time.sleep(0.2)
    call("kv/deleterange", key=encoded("large"))
    call("lease/grant", ID="78", TTL=900)
    put("revoked", "", "78")
    call("lease/revoke", ID="78")
    first = put("changed", "1")
    call("kv/compaction", revision=first)
    return {str(revision): keys_at(revision) for revision in (first, put("changed", "2"))}


def ensure_whole(seen: dict[str, Any], *, has_history: bool) -> None:
    last = max(seen, key=int)
    assert keys_at(0) == seen[last], "the namespace has other keys"
    assert not has_history or all(keys_at(int(revision)) == keys for revision, keys in seen.items()), "its history differs"
    assert call("lease/timetolive", ID=LEASE, keys=True)["keys"] == [encoded("leased")], "its lease is gone"
    assert put("changed", "3") > int(last), "a revision is used again"
