import asyncio
import os
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest
import ringleader
import ringleader.asyncio
from conftest import playground, until


@pytest.mark.parametrize("count", [0, 1, 50])
def test_the_cursor_comes_with_the_last_initial_value(db, key, count):
    keys = {key + b"/%d" % number for number in range(count)}
    for name in keys:
        db.put(name, "up")
    with db.watch(prefix=key, initial=True) as watch:
        assert not watch.is_current
        seen = [(event.key, watch.cursor is not None) for event in watch.initial_events()]
        assert {name for name, _ in seen} == keys
        assert [has_cursor for _, has_cursor in seen] == [number == count - 1 for number in range(count)]
        assert watch.is_current
        assert list(watch.initial_events()) == []
    db.put(key + b"/new", "up")
    with db.watch(prefix=key, after=watch.cursor) as watch:
        assert next(watch).key == key + b"/new"


def test_a_stored_cursor_resumes_and_a_missing_one_loads(db, key):
    for number in range(3):
        db.put(key + b"/%d" % number, "old")
    with db.watch(prefix=key, initial=True, after=None) as watch:
        next(watch)
    assert watch.cursor is None
    with pytest.raises(ringleader.InvalidError, match="initial=True"):
        db.watch(prefix=key, after=watch.cursor)
    with db.watch(prefix=key, initial=True, after=watch.cursor) as watch:
        assert len(list(watch.initial_events())) == 3
    with db.watch(prefix=key, initial=False, after=None) as from_now:
        db.put(key + b"/new", "new")
        assert next(from_now).value == b"new"
    with db.watch(prefix=key, initial=True, after=watch.cursor) as watch:
        assert list(watch.initial_events()) == []
        assert next(watch).value == b"new"


def test_a_resumed_watch_is_current_once_it_has_caught_up(db, key):
    cursor = db.list(key).cursor
    db.put(key, "missed")
    with db.watch(prefix=key, after=cursor) as watch:
        while not watch.is_current and not (event := watch.next(0)):
            pass
        assert event.value == b"missed"
    with db.watch(prefix=key, after=watch.cursor) as unread:
        until(lambda: unread.is_current)


def test_a_watch_tells_of_an_outage_and_fails_only_if_it_is_asked_to(tmp_path):
    with playground(tmp_path, 15800, "--leaders", "1") as cluster, ringleader.Client(cluster.leaders) as db:
        with db.watch(prefix="s/") as patient, db.watch("s/a", fail_after=2) as strict:
            assert patient.is_current
            paused = list(cluster.pids("storaged").values())[1:]
            try:
                for pid in paused:
                    os.kill(pid, signal.SIGSTOP)
                with pytest.raises(ringleader.UnavailableError, match="heard nothing"):
                    strict.next(60)
                until(lambda: patient.next(0.1) is None and not patient.is_current)
            finally:
                for pid in paused:
                    os.kill(pid, signal.SIGCONT)
            until(lambda: patient.next(0.1) is None and patient.is_current)
            db.put("s/a", "up")
            assert next(patient).key == b"s/a"
        with db.watch("s/a", after=strict.cursor) as resumed:
            assert next(resumed).value == b"up"


def test_threads_share_the_events_of_a_watch(db, key):
    with db.watch(key) as watch, ThreadPoolExecutor(4) as pool:
        seen = []
        readers = [pool.submit(lambda: [seen.append(int(event.value)) for event in watch]) for _ in range(4)]
        for _ in range(200):
            db.incr(key)
        until(lambda: len(seen) >= 200)
        watch.close()
        for reader in readers:
            reader.result(60)
    assert sorted(seen) == list(range(1, 201))


def test_tasks_share_the_events_of_a_watch(cluster, key):
    async def main():
        async with ringleader.asyncio.Client(cluster.leaders) as db:
            watch = db.watch(key, initial=True)
            readers = [asyncio.create_task(watch.next()) for _ in range(3)]
            await db.incr(key)
            _, waiting = await asyncio.wait(readers, return_when=asyncio.FIRST_COMPLETED)
            await db.incr(key)
            await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
            watch.close()
            return [event and event.value for event in await asyncio.gather(*readers)]

    assert set(asyncio.run(main())) == {b"1", b"2", None}
