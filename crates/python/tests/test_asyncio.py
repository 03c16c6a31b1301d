import asyncio
import inspect

import pytest
import ringleader
import ringleader.asyncio


@pytest.mark.parametrize("name", ringleader.asyncio.__all__)
def test_both_clients_have_the_same_names_and_parameters(name):
    def describe(module):
        members = [(name, member) for name, member in inspect.getmembers(getattr(module, name)) if not name.startswith("_")]
        parameters = {name: inspect.signature(member).parameters.values() if callable(member) else [] for name, member in members}
        return {name: [(it.name, it.kind, it.default) for it in found] for name, found in parameters.items()}

    assert describe(ringleader.asyncio) == describe(ringleader)


def test_tasks_and_loops_share_a_client(cluster, key):
    db = ringleader.asyncio.Client(cluster.leaders)

    async def double(tx):
        tx.put(key, str(2 * int(await tx.get(key))))

    async def main():
        await db.delete(key)
        async with db.watch(key) as watch, db.lock(key.decode()) as lock:
            assert sorted(await asyncio.gather(*(db.incr(key) for _ in range(200)))) == list(range(1, 201))
            await db.transact(double, fence=lock)
            async for event in watch:
                if event.value == b"400":
                    break
            assert not await lock.wait_lost(0.01)
        return [item.value async for item in db.scan(key)]

    assert asyncio.run(main()) == asyncio.run(main()) == [b"400"]


def test_none_is_absent_only_for_compare_and_set(cluster, key):
    async def main():
        db = ringleader.asyncio.Client(cluster.leaders)
        assert sorted(await asyncio.gather(*(db.compare_and_set(key, None, "v") for _ in range(3)))) == [False, False, True]
        with pytest.raises(ringleader.InvalidError, match="if_value=None"):
            await db.put(key, "w", if_value=None)

    asyncio.run(main())


def test_cancelling_loses_no_event_and_leaves_no_lock(cluster, key):
    async def main():
        db = ringleader.asyncio.Client(cluster.leaders)
        async with db.watch(key) as watch:
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(anext(watch), 0.05)
            await db.put(key, "v")
            assert (await anext(watch)).value == b"v"
        for number in range(40):
            entering = asyncio.ensure_future((lock := db.lock(key.decode(), ttl=600)).__aenter__())
            await asyncio.sleep(number / 4000)
            entering.cancel()
            if (await asyncio.gather(entering, return_exceptions=True))[0] is lock:
                await lock.__aexit__(None)
        async with db.lock(key.decode(), wait=10):
            pass

    asyncio.run(main())
