"""Snapshots, whole transactions in watches, and caches."""

import asyncio
import threading

import pytest
import ringleader
import ringleader.asyncio

SETTINGS = ("host", "password", "checkout", "release")


@pytest.fixture
def config(key):
    return "{" + key.decode() + "}/"


def publish(db, config, number):
    db.transact(lambda tx: [tx.put(config + name, str(number)) for name in SETTINGS])


def test_a_snapshot_stays_at_its_instant(db):
    for name in "abc":
        db.put("kiosk/" + name, "old")
    with db.snapshot("kiosk/") as kiosk:
        db.put("kiosk/a", "new")
        db.delete("kiosk/b")
        db.put("kiosk/d", "new")
        assert [kiosk.get("kiosk/" + name) for name in "abd"] == [b"old", b"old", None]
        assert kiosk.count() == 3
        assert [item.key for item in kiosk.scan()] == [b"kiosk/a", b"kiosk/b", b"kiosk/c"]
        assert [item.key for item in kiosk.list(after="kiosk/a", limit=1)] == [b"kiosk/b"]
        with pytest.raises(ringleader.InvalidError, match="outside the snapshot"):
            kiosk.get("a")
    with pytest.raises(RuntimeError, match="not open"):
        kiosk.count()
    with db.watch(prefix="kiosk/", after=kiosk.cursor) as watch:
        assert sorted(watch.next(10).key for _ in range(3)) == [b"kiosk/a", b"kiosk/b", b"kiosk/d"]
    assert db.count("kiosk/", loose=True) == len(list(db.scan("kiosk/", loose=True))) == 3


def test_a_watch_hands_out_whole_transactions_in_the_order_of_their_steps(db, config):
    with db.watch(prefix=config) as watch:
        publish(db, config, 1)
        db.put(config + "alone", "")
        events = watch.next_transaction(10)
        assert [(event.key.decode(), event.more) for event in events] == [(config + name, name != "release") for name in SETTINGS]
        assert [event.key for event in watch.next_transaction(10)] == [config.encode() + b"alone"]
        assert watch.next_transaction(0) == []
    with db.watch(prefix="config/") as watch, pytest.raises(ringleader.InvalidError, match="hash tag"):
        watch.next_transaction(0)


def test_a_cache_never_shows_half_of_a_change(db, config):
    publish(db, config, 0)
    publisher = threading.Thread(target=lambda: [publish(db, config, number) for number in range(1, 51)])
    with db.cache(config) as cache:
        assert cache.get(config + "release") == b"0"
        publisher.start()
        while cache.get(config + "release") != b"50":
            assert cache.wait(10)
            assert len(set(cache.copy().values())) == 1
        publisher.join()
        assert cache.is_current
        cache.wait(0)
        threading.Timer(0.1, cache.close).start()
        assert not cache.wait()
        assert not cache.is_current


def test_asyncio_has_the_same(db, cluster, config):
    async def main():
        async with ringleader.asyncio.Client(cluster.leaders) as client:
            await client.put(config + "release", "0")
            cache = await client.cache(config)
            async with client.snapshot(config) as before, client.watch(prefix=config) as watch:
                publish(db, config, 1)
                assert len(await watch.next_transaction(10)) == len(SETTINGS)
                assert await cache.wait(10)
                assert cache.get(config + "host") == b"1"
                assert [item.value async for item in before.scan()] == [b"0"]
                assert (await before.count(), await before.get(config + "host"), len(await before.list())) == (1, None, 1)
            cache.close()

    asyncio.run(main())
