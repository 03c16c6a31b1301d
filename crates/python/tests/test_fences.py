"""The writes in a lock's block carry its fence."""

import asyncio
import json
import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest
import ringleader
import ringleader.asyncio
from conftest import playground
from ringleader import UNFENCED

WRITES = [
    lambda db, key, **fence: db.put(key, "1", **fence),
    lambda db, key, **fence: db.put(key, "1", ttl=60, **fence),
    lambda db, key, **fence: db.compare_and_set(key, "1", "1", **fence),
    lambda db, key, **fence: db.incr(key, **fence),
    lambda db, key, **fence: db.expire(key, 60, **fence),
    lambda db, key, **fence: db.transact(lambda tx: tx.put(key, "1"), **fence),
    lambda db, key, **fence: db.delete_prefix(key, **fence),
    lambda db, key, **fence: db.delete(key, **fence),
]


def take_away(cluster, name):
    (holder,) = [lock["client"] for lock in json.loads(cluster.dhtctl("locks --json").stdout) if lock["name"] == name]
    cluster.dhtctl(f"lock_release {name} {holder}")


@contextmanager
def lost(cluster, lock):
    """The block of a lock that an operator has taken away."""
    with pytest.raises(ringleader.LostError, match="before the end of its block"), lock:
        take_away(cluster, lock.name)
        assert lock.wait_lost(30)
        yield


def test_each_write_sends_the_token(db, key):
    with db.lock(key.decode()) as first:
        former = first.fence
    for number, write in enumerate(WRITES):
        name = b"{%s}%d" % (key, number)
        with db.lock(key.decode()) as holder:
            db.put(name, "1", fence=UNFENCED)
            write(db, name)
            with pytest.raises(ringleader.FencedError):
                db.put(name, "late", fence=former)
            former = holder.fence


def test_each_write_under_a_lost_lock_is_refused_unless_it_opts_out(cluster, db, other_db, key):
    with lost(cluster, db.election(key.decode(), "host-a")):
        for write in WRITES:
            for client, fence in (db, {}), (db, {"fence": None}), (other_db, {}):
                with pytest.raises(ringleader.LostError, match="UNFENCED"):
                    write(client, key, **fence)
        assert db.get(key) is None and db.transact(lambda tx: tx.get(key)) is None
        for write in WRITES:
            write(db, key, fence=UNFENCED)
    db.put(key, "after the block")


def test_nested_locks_all_count_until_each_is_left(cluster, db, key):
    with ExitStack() as inner:
        with lost(cluster, db.lock(f"{key.decode()}/outer")):
            lock = inner.enter_context(db.lock(f"{key.decode()}/inner"))
            for fence in None, lock:
                with pytest.raises(ringleader.LostError, match="outer is lost"):
                    db.put(key, "v", fence=fence)
        db.put(key, "v")


def test_other_threads_processes_and_clusters_go_on(cluster, db, key, tmp_path):
    elsewhere = playground(tmp_path, 16500, "--leaders", "1", "--storage", "1")
    with elsewhere as second, lost(cluster, db.lock(key.decode())), ThreadPoolExecutor(1) as thread:
        assert ringleader.Client(second.leaders).incr(key) == thread.submit(db.incr, key).result() == 1
        if (child := os.fork()) == 0:
            try:
                db.incr(key)
            finally:
                os._exit(0)
        os.waitpid(child, 0)
    assert db.get(key) == b"2"


@pytest.mark.parametrize("library", ["gevent", "eventlet"])
def test_other_greenlets_go_on(cluster, key, library):
    script = cluster.script(f"""
        import {library} as library
        other = ringleader.Client()
        def hold():
            with other.lock({key.decode()!r}):
                other.close()
                library.sleep(0.5)
                try:
                    db.incr({key!r}, 10)
                except ringleader.LostError:
                    print("refused")
        def write():
            while not holder.dead:
                db.put({key!r}, "0")
                library.sleep(0.1)
            print("done")
        holder, writer = library.spawn(hold), library.spawn(write)
        while not writer.dead:
            library.sleep(0.1)
    """)
    assert script.communicate(timeout=60)[0] == "refused\ndone\n"


def test_a_task_carries_the_fence_while_the_block_that_created_it_lasts(cluster, key):
    async def main():
        db, is_lost, is_left = ringleader.asyncio.Client(cluster.leaders), asyncio.Event(), asyncio.Event()

        async def add_when(event):
            await event.wait()
            return await db.incr(key)

        beside = asyncio.create_task(add_when(is_lost))
        with pytest.raises(ringleader.LostError, match="before the end of its block"):
            async with db.lock(key.decode()) as lock:
                inside, outliving = asyncio.create_task(add_when(is_lost)), asyncio.create_task(add_when(is_left))
                take_away(cluster, lock.name)
                assert await lock.wait_lost(30)
                is_lost.set()
                for write in inside, db.incr(key):
                    with pytest.raises(ringleader.LostError, match="UNFENCED"):
                        await write
                assert await beside == 1
        is_left.set()
        assert await outliving == 2

    asyncio.run(main())


def test_a_block_ends_after_the_writes_that_are_under_way(cluster, db, key):
    db.transact(lambda tx: [tx.put(b"%s/%d" % (key, number), "") for number in range(500)])

    async def main():
        client = ringleader.asyncio.Client(cluster.leaders)
        async with client.lock(key.decode()):
            deleting = asyncio.create_task(client.delete_prefix(key))
            await asyncio.sleep(0)
        assert db.count(key) == 0 and await deleting == 500

    asyncio.run(main())
