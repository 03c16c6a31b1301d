import json
import math
import os
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from functools import partial

import pytest
import ringleader
from conftest import playground, until


def test_values_are_bytes_and_text_is_accepted(db, key):
    assert db.get(key) is None and db.get_item(key) is None
    version = db.put(key.decode(), "é")
    assert db.get_item(bytearray(key)) == (key, "é".encode(), version)
    db.put(key, b"")
    assert db.get(key) == b"" and db.get_many([key, "absent", key]) == [b"", None, b""] and db.get_many([]) == []
    assert db.delete(key) and not db.delete(key)


def test_a_false_condition_raises_and_changes_nothing(db, key):
    for condition in {"if_exists": True}, {"if_value": ""}, {"if_version": 1}:
        with pytest.raises(ringleader.ConditionFailedError):
            db.put(key, "x", **condition)
    version = db.put(key, "1", if_exists=False)
    for condition in {"if_exists": False}, {"if_value": ""}, {"if_version": version + 1}:
        with pytest.raises(ringleader.ConditionFailedError):
            db.put(key, "x", **condition)
    with pytest.raises(ringleader.ConditionFailedError):
        db.delete(key, if_value="2")
    db.put(key, "2", if_version=version)
    assert db.delete(key, if_value="2")
    with pytest.raises(ringleader.ConditionFailedError):
        db.delete(key, if_value="2")


def test_compare_and_set_loses_no_update_of_a_new_key(db, key):
    together = threading.Barrier(4)

    def vote(_):
        old = db.get(key)
        together.wait()
        while not db.compare_and_set(key, old, str(int(old or 0) + 1)):
            old = db.get(key)

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(vote, range(4)))
    assert db.get(key) == b"4"
    assert db.compare_and_set(key, "4", "", ttl=60) and db.ttl(key) <= 60
    assert not db.compare_and_set(key, None, "an empty value is not absent")


@pytest.mark.parametrize("name", ["if_value", "if_version"])
def test_none_as_a_condition_is_refused(db, key, name):
    db.put(key, "old")
    for write in partial(db.put, key, "new"), partial(db.put, key, "new", if_exists=True), partial(db.delete, key):
        with pytest.raises(ringleader.InvalidError, match=f"{name}=None.*compare_and_set"):
            write(**{name: None})
    assert db.get(key) == b"old"


def test_ttls(db, key):
    assert db.ttl(key) is None and not db.expire(key, 5)
    db.put(key, "v", ttl=timedelta(minutes=1))
    assert 30 < db.ttl(key) <= 60
    assert db.expire(key, None) and db.ttl(key) == math.inf
    db.expire(key, 0.05)
    until(lambda: db.get(key) is None)


@pytest.mark.parametrize(
    ("kind", "call"),
    [
        (TypeError, lambda db: db.put("k", 5)),
        (TypeError, lambda db: db.get(None)),
        (TypeError, lambda db: db.get_many("key")),
        (TypeError, lambda db: db.incr("k", 1.5)),
        (TypeError, lambda db: db.put("k", "v", ttl="5")),
        (TypeError, lambda db: db.put("k", "v", fence=7)),
        (TypeError, lambda db: db.put("k", "v", fence=False)),
        (TypeError, lambda db: db.lock(b"name")),
        (ValueError, lambda db: db.put("k", bytes(2**20 + 1))),
        (ValueError, lambda db: db.get("k" * 2000)),
        (ValueError, lambda db: db.get("")),
        (ValueError, lambda db: db.put("k", "v", ttl=0)),
        (ValueError, lambda db: db.put("k", "v", ttl=math.nan)),
        (ValueError, lambda db: db.put("k", "v", ttl=1e14)),
        (ValueError, lambda db: db.incr("k", 2**63)),
        (ValueError, lambda db: db.put("k", "v", if_exists=True, if_value="w")),
        (ValueError, lambda db: db.transact(lambda tx: tx.put("k", bytes(2**20 + 1)))),
        (ValueError, lambda db: db.watch()),
        (ValueError, lambda db: next(db.watch(prefix="k", after="0:1"))),
        (ValueError, lambda db: db.lease(1e14).__enter__()),
        (ValueError, lambda db: ringleader.Client("nonsense").get("k")),
        (ValueError, lambda db: ringleader.Client(token="nonsense").get("k")),
    ],
)
def test_bad_input_raises_an_ordinary_exception(db, kind, call):
    with pytest.raises(kind):
        call(db)
    assert db.get("k") is None


def test_a_scan_is_in_order_across_batches(db, key):
    keys = [key + b"/%04d" % number for number in range(600)]
    db.transact(lambda tx: [tx.put(name, name) for name in keys])
    assert [(item.key, item.value) for item in db.scan(key)] == list(zip(keys, keys, strict=True))
    assert [(item.key, item.value) for item in db.scan(key, after=keys[9], limit=1, keys_only=True)] == [(keys[10], b"")]


def test_a_transaction_sees_its_writes_and_an_exception_undoes_them(db, key):
    other = key + b"2"
    db.put(key, "10")

    def change(tx):
        tx.incr(key, 5)
        tx.put(other, "1")
        tx.incr(other)
        return tx.get_many([key, other])

    assert db.transact(change) == db.get_many([key, other]) == [b"15", b"2"]
    with pytest.raises(ZeroDivisionError):
        db.transact(lambda tx: (tx.delete(key), 1 / 0))
    db.put(other, "text")
    with pytest.raises(ringleader.InvalidError):
        db.transact(lambda tx: (tx.delete(key), tx.incr(other)))
    assert db.get(key) == b"15"


def test_an_exception_from_values_that_never_existed_together_is_not_raised(db, other_db, key):
    other, seen = key + b"2", []

    def compare(tx):
        first = tx.get(key)
        if not seen:
            other_db.transact(lambda rival: (rival.put(key, "new"), rival.put(other, "new")))
        seen.append((first, tx.get(other)))
        assert first == tx.get(other)

    db.transact(compare)
    assert seen == [(None, b"new"), (b"new", b"new")]


def test_a_transaction_that_always_conflicts_is_not_done(cluster, db, key):
    with pytest.raises(ringleader.ConflictError):
        ringleader.Client(cluster.leaders, timeout=2).transact(lambda tx: (tx.get(key), db.incr(key), tx.put(key + b"2", "x")))
    assert db.get(key + b"2") is None


def test_threads_share_a_client(db, key):
    def add(_):
        db.transact(lambda tx: tx.put(key, str(int(tx.get(key) or 0) + 1)))

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(add, range(60)))
    assert db.incr(key, -1) == 59


def test_a_watch_resumes_after_its_last_event(db, key):
    with db.watch(prefix=key) as watch:
        assert watch.next(0.05) is None
        versions = [db.put(key, value) for value in "abc"]
        db.delete(key)
        assert next(watch) == (key, b"a", versions[0], False)
    assert list(watch) == []
    with db.watch(prefix=key, after=watch.cursor) as resumed:
        assert [next(resumed).value for _ in range(3)] == [b"b", b"c", None]


def test_a_cursor_of_release_0_6_resumes(tmp_path, monkeypatch):
    """Programs have stored such texts: `PARTITION:POSITION` for each partition of the watch."""
    monkeypatch.setenv("DHT_PARTITIONS", "4")
    with playground(tmp_path, 15700, "--leaders", "1", "--storage", "1") as cluster, ringleader.Client(cluster.leaders) as db:
        partition = json.loads(cluster.dhtctl("route {tag}/k --json").stdout)["partition"]
        version = db.put("{tag}/k", "seen")
        db.put("{tag}/k", "missed")
        assert db.watch("{tag}/k", after=f"{partition}:{version}").next(30).value == b"missed"
        cursor = ",".join(f"{it}:{version if it == partition else 0}" for it in range(4))
        for prefix in "", "{tag}/":
            assert db.watch(prefix=prefix, after=cursor).next(30).value == b"missed"


def test_the_cursor_moves_without_events(db, key):
    db.put(key, "old")
    with db.watch(prefix=key, initial=True) as watch:
        assert next(watch).value == b"old"
        until(lambda: watch.next(0.05) is None and watch.cursor, 10)
        db.put(key, "new")
        time.sleep(0.3)
    assert db.watch(prefix=key, after=watch.cursor).next(10).value == b"new"


def test_a_watch_can_begin_with_the_values_and_end_in_another_thread(db, key):
    db.put(key, "old")
    watch = db.watch(key, initial=True)
    assert next(watch).value == b"old"
    threading.Timer(0.1, watch.close).start()
    assert list(watch) == []


@pytest.mark.parametrize(("name", "value"), [("DHT_TIMEOUT", "soon"), ("DHT_CONTEXT", "prod"), ("DHT_TOKEN_FILE", "absent")])
def test_a_variable_that_cannot_be_used_is_not_ignored(monkeypatch, name, value):
    monkeypatch.setenv(name, value)
    with pytest.raises(ringleader.InvalidError, match=f"{name}|{value}"):
        ringleader.Client()


def test_variables_are_read_as_in_dhtctl(monkeypatch, cluster, key):
    monkeypatch.setenv("DHT_TIMEOUT", "2min")
    monkeypatch.setenv("DHT_LEADERS", " ".join(f"http://{address}" for address in cluster.leaders.split(",")))
    with ringleader.Client() as db:
        assert db.get(key) is None


def test_outcomes_are_honest(tmp_path):
    with pytest.raises(ringleader.UnavailableError):
        ringleader.Client("127.0.0.1:14999", timeout=0.3).put("k", "v")
    with playground(tmp_path, 16000, "--leaders", "1", "--storage", "1") as cluster:
        db = ringleader.Client(cluster.leaders, timeout=3)
        db.put("k", "1")
        (pid,) = cluster.pids("storaged").values()
        os.kill(pid, signal.SIGSTOP)
        try:
            with pytest.raises(ringleader.UnknownOutcomeError):
                db.put("k", "2")
            with pytest.raises(ringleader.NotDoneError):
                db.get("k")
        finally:
            os.kill(pid, signal.SIGCONT)


def test_encryption_and_tokens(tmp_path):
    with playground(tmp_path, 17000, "--leaders", "1", "--storage", "1", "--secure") as cluster:
        assert cluster.script("db.put('app/k', 'v')").communicate() == ("", "")
        token = cluster.dhtctl("user add app --output raw --allow read,write,lock:app/").stdout.strip()
        db = ringleader.Client(cluster.leaders, token=token)
        with db.lock("app/l") as lock:
            db.put("app/k", db.get("app/k") + b"2", fence=lock)
        with pytest.raises(ringleader.DeniedError):
            db.get("other")
        with pytest.raises(ringleader.NotDoneError):
            ringleader.Client(cluster.leaders, timeout=1).get("app/k")
        assert token not in repr(db)


def test_a_prefix_is_counted_and_deleted(db, key):
    for name in key + b"/a", key + b"/b", key + b"-other":
        db.put(name, "")
    assert [db.count(key + b"/"), db.delete_prefix(key + b"/"), db.count(key)] == [2, 2, 1]
    with pytest.raises(ringleader.InvalidError, match="all keys"):
        db.delete_prefix("")
