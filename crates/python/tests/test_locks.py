import os
import re
import signal

import pytest
import ringleader


def test_a_lock_has_one_holder_and_its_token_fences_writes(db, key):
    name = key.decode()
    with db.lock(name) as first:
        stale = first.fence
        db.put(key, "first", fence=first)
        with pytest.raises(ringleader.LockHeldError), db.lock(name, wait=0):
            pass
    assert not first.is_held
    with db.lock(name, wait=5) as second:
        assert second.token > stale.token
        db.put(key, "second", fence=second)
        for write in (
            lambda: db.put(key, "late", fence=stale),
            lambda: db.delete(key, fence=stale),
            lambda: db.transact(lambda tx: tx.put(key, "late"), fence=stale),
        ):
            with pytest.raises(ringleader.FencedError):
                write()
    assert db.get(key) == b"second"


def test_a_lease_renews_itself_and_takes_its_keys_along(db, key):
    with db.lease(2) as lease:
        db.put(key, "v", lease=lease)
        db.transact(lambda tx: tx.put(key + b"2", "v", lease=lease))
        assert not lease.wait_lost(2.5) and db.get(key) == b"v"
    assert db.get_many([key, key + b"2"]) == [None, None]


def test_a_put_with_a_revoked_lease_leaves_the_successor_alone(cluster, db, key):
    with pytest.raises(ringleader.LostError, match="has ended"), db.lease(600) as lease:
        cluster.dhtctl(f"lease revoke {lease.id}")
        db.put(key, "successor")
        db.put(key, "late", lease=lease)
    assert db.get(key) == b"successor"


def test_an_election_publishes_its_leader(db, key):
    with db.election(key.decode(), "host-a"):
        assert db.leader(key.decode()) == b"host-a"
    assert db.leader(key.decode()) is None


def test_an_observer_sees_each_leader(db, key):
    name = key.decode()
    leaders = db.observe(name, timeout=1)
    assert next(leaders) is None
    for value in b"host-a", b"host-a", b"host-b":
        with db.election(name, value):
            assert next(leaders) == value
    assert list(leaders) == [None]


def test_a_lock_takes_its_keys_along(cluster, db, key):
    with db.lock(key.decode()) as lock:
        db.put(key, "v", lease=lock)
        db.transact(lambda tx: tx.put(key + b"2", "v", lease=lock))
        assert db.get_many([key, key + b"2"]) == [b"v", b"v"]
    assert db.get_many([key, key + b"2"]) == [None, None]
    with pytest.raises(ringleader.LostError):
        db.put(key, "late", lease=lock)


def test_a_holder_learns_that_an_operator_has_released_its_lock(cluster, db, key):
    with pytest.raises(ringleader.LostError), db.lock(key.decode(), ttl=600) as lock:
        holder = re.search(rf"\S+:{os.getpid()}:\w+", cluster.dhtctl("locks").stdout)[0]
        cluster.dhtctl(f"lock_release {key.decode()} {holder}")
        assert lock.wait_lost(10) and not lock.is_held


def test_a_paused_holder_learns_of_its_loss(cluster, db, key):
    holder = cluster.script(f"""
        with db.lock({key.decode()!r}, ttl=2) as lock:
            print("held", flush=True)
            lock.wait_lost()
            db.put({key!r}, "late")
    """)
    assert holder.stdout.readline() == "held\n"
    holder.send_signal(signal.SIGSTOP)
    with db.lock(key.decode(), wait=20):
        holder.send_signal(signal.SIGCONT)
        assert "LostError" in holder.communicate()[1]
    assert db.get(key) is None


def test_a_fenced_read_keeps_the_former_holder_out(db, key):
    with db.lock(key.decode()) as first:
        late = first.fence
    with db.lock(key.decode()) as second:
        assert db.get(key, fence=second) is None
        with pytest.raises(ringleader.FencedError):
            db.put(key, "late", fence=late)
        with pytest.raises(ringleader.FencedError):
            db.get_many([key], fence=late)
