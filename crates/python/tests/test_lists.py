"""Lists, alone and in transactions."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import ringleader
import ringleader.asyncio


@pytest.fixture(params=["plain", "tag"])
def prefix(request, key):
    return key + b"/" if request.param == "plain" else b"{%s}/" % key


@pytest.fixture
def tag(key):
    return b"{%s}/" % key


def names(items):
    return b"".join(item.key[-1:] for item in items)


def fill(db, prefix, letters):
    db.transact(lambda tx: [tx.put(prefix + bytes([letter]), bytes([letter])) for letter in letters])


def test_a_list_has_bounds_a_limit_and_a_direction(db, prefix):
    fill(db, prefix, b"abcdef")
    assert db.list(prefix) == list(db.scan(prefix))
    assert names(db.list(prefix, after=prefix + b"b", before=prefix + b"f")) == b"cde"
    assert names(db.list(prefix, before=prefix + b"e", descending=True, limit=2)) == b"dc"
    assert [item.value for item in db.list(prefix, limit=2, keys_only=True)] == [b"", b""]
    assert db.list(prefix, limit=0) == db.list(prefix, after=prefix + b"d", before=prefix + b"b") == []
    with pytest.raises(ringleader.InvalidError, match="limit"):
        db.list(prefix, limit=-1)


def test_a_watch_continues_a_list(db, prefix):
    fill(db, prefix, b"a")
    listing = db.list(prefix)
    db.put(prefix + b"b", "")
    with db.watch(prefix=prefix, after=listing.cursor) as watch:
        assert watch.next(10).key == prefix + b"b"


def test_a_cursor_resumes_a_part_of_its_keys_and_no_others(db, tag):
    cursor = db.list(tag[:2]).cursor
    db.put(tag + b"a", "")
    with db.watch(prefix=tag, after=cursor) as watch:
        assert watch.next(10).key == tag + b"a"
    for prefix, after in (tag[:2], watch.cursor), (tag[1:], cursor):
        with pytest.raises(ringleader.InvalidError, match="not for these keys"):
            db.watch(prefix=prefix, after=after).next(1)


def test_a_transaction_lists_its_own_writes_before_the_limit(db, tag):
    fill(db, tag, b"abcd")

    def change(tx):
        tx.delete(tag + b"a")
        tx.delete(tag + b"b")
        tx.incr(tag + b"0", 5)
        tx.put(tag + b"c", "new")
        return [item.value for item in tx.list(tag, limit=3)], names(tx.list(tag, descending=True, limit=9))

    assert db.transact(change) == ([b"5", b"new", b"d"], b"dc0")


@pytest.mark.parametrize(("inserted", "runs"), [(b"a", 2), (b"c", 2), (b"e", 1)])
def test_only_an_insert_that_the_list_would_have_had_repeats_the_function(db, other_db, tag, inserted, runs):
    fill(db, tag, b"bd")
    seen = []

    def function(tx):
        seen.append(tx.list(tag, limit=2))
        if len(seen) == 1:
            other_db.put(tag + inserted, "")
        tx.put(tag[1:], "elsewhere")

    db.transact(function)
    assert len(seen) == runs


def test_a_transaction_refuses_other_ranges(db, tag):
    with pytest.raises(ringleader.InvalidError, match="give them one hash tag"):
        db.transact(lambda tx: tx.list("jobs/"))
    with pytest.raises(ringleader.InvalidError, match="only one hash tag"):
        db.transact(lambda tx: (tx.list(tag), tx.list("{other}/")))


def test_a_function_cannot_use_its_client_for_keys(db, other_db, key):
    calls = [db.get, db.get_item, db.list, db.count, db.ttl, db.delete, db.delete_prefix, db.incr]
    calls += [lambda key: db.put(key, "1"), lambda key: db.compare_and_set(key, None, "1"), lambda key: db.expire(key, 5)]
    calls += [lambda key: db.get_many([key]), lambda key: list(db.scan(key)), lambda key: db.watch(key).next(0)]
    calls += [lambda key: db.transact(lambda tx: tx.put(key, "1")), lambda key: other_db.transact(lambda _: db.incr(key))]

    def function(_):
        for call in calls:
            with pytest.raises(ringleader.InvalidError, match="use the function's argument"):
                call(key)
        with ThreadPoolExecutor(1) as thread:
            return thread.submit(db.incr, key).result(), other_db.incr(key)

    assert db.transact(function) == (1, 2)


def test_only_the_tasks_of_a_running_function_are_refused(cluster, key):
    async def main():
        db, is_running, is_over = ringleader.asyncio.Client(cluster.leaders), asyncio.Event(), asyncio.Event()

        async def add_when(event):
            await event.wait()
            return await db.incr(key)

        async def function(_):
            with pytest.raises(ringleader.InvalidError, match="use the function's argument"):
                await asyncio.gather(db.incr(key))
            is_running.set()
            assert await beside == 1
            return asyncio.create_task(add_when(is_over))

        beside = asyncio.create_task(add_when(is_running))
        later = await db.transact(function)
        is_over.set()
        assert await later == 2

    asyncio.run(main())


def test_contended_transactions_take_turns(db, key):
    runs = []

    def add(tx):
        runs.append(tx)
        tx.put(key, str(int(tx.get(key) or 0) + 1))

    threads = [threading.Thread(target=lambda: [db.transact(add) for _ in range(10)]) for _ in range(16)]
    for step in (threading.Thread.start, threading.Thread.join):
        for thread in threads:
            step(thread)
    assert db.get(key) == b"160"
    assert len(runs) < 320, "if they raced, most runs would be in vain"
