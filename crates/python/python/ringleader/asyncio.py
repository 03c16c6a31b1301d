"""The client for asyncio. It has the same names as the blocking one, which documents them."""

from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterable
from contextlib import suppress
from types import EllipsisType
from typing import TYPE_CHECKING, Any, TypeAlias, TypeVar

from ._copies import BaseCache, BaseSnapshot
from ._errors import ConditionFailedError, Error
from ._event_loop import finish, wait
from ._fences import FencingLock, as_fences
from ._settings import BaseClient
from ._shared import (
    BaseLease,
    BaseWatch,
    Deadline,
    Renewed,
    as_lifetime,
    as_prefix_to_delete,
)
from ._transactions import BaseTransaction, commit, for_keys, validate
from ._values import (
    OMITTED,
    Data,
    Event,
    Events,
    Fence,
    Item,
    Items,
    Listing,
    Omitted,
    Seconds,
    Unfenced,
    Values,
    as_bytes,
    as_condition,
    as_expectation,
    as_integer,
    as_keys,
    as_list_arguments,
    as_milliseconds,
    as_scan_arguments,
)

if TYPE_CHECKING:
    from typing import Self

__all__ = ["Cache", "Client", "Lease", "Lock", "Snapshot", "Transaction", "Watch"]

T = TypeVar("T")


class Held(Renewed):
    async def __aenter__(self) -> "Self":
        connection = self._begin()
        self._held = await finish(self._request(connection)), connection
        return self

    async def __aexit__(self, failure: type[BaseException] | None, *_: object) -> None:
        was_held, unanswered = False, None
        try:
            was_held = self.is_held
            await finish(self._lease().revoke())
        except Error as error:
            unanswered = error
        self._check_end(unanswered, was_held=was_held, has_failed=failure is not None)

    async def wait_lost(self, timeout: Seconds | None = None) -> bool:
        seconds = None if timeout is None else as_milliseconds(timeout, "timeout", may_be_zero=True) / 1000
        return not self.is_held or await wait(self._lease().lost(), seconds)


class Lease(BaseLease, Held):
    """Keys that are put with it are gone when its block is left."""


class Lock(FencingLock, Held):
    """A lock, or the leadership of an election. The writes in its block carry its fence."""

    async def __aenter__(self) -> "Self":
        await super().__aenter__()
        self._enter_block()
        return self

    async def __aexit__(self, failure: type[BaseException] | None, *_: object) -> None:
        self._leave_block()
        await super().__aexit__(failure)


Fencing: TypeAlias = Lock | Fence | Unfenced | None
"""A fence beside those of the locks around the call, or `UNFENCED` for none at all."""


class Watch(BaseWatch):
    """Each change once, and in order for each key. It begins with its `with` block, or else with the iteration."""

    async def __aenter__(self) -> "Self":
        if self._must_open():
            connection = for_keys(self._client)
            self._note_opened(await finish(connection.watch(*self._arguments)), connection)
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def __aiter__(self) -> "Watch":
        return self

    async def __anext__(self) -> Event:
        if event := await self.next():
            return event
        raise StopAsyncIteration

    async def next(self, timeout: Seconds | None = None) -> Event | None:
        events = await self._next(timeout)
        return events[0] if events else None

    async def next_transaction(self, timeout: Seconds | None = None) -> Events:
        return await self._next(timeout, whole_transaction=True)

    async def initial_events(self) -> AsyncIterator[Event]:
        while events := await self._next(None, only_initial=True):
            yield events[0]

    async def _next(self, timeout: Seconds | None, *, only_initial: bool = False, whole_transaction: bool = False) -> Events:
        await self.__aenter__()
        deadline = Deadline(timeout)
        while not isinstance(polled := self._poll(only_initial=only_initial, whole_transaction=whole_transaction), list):
            if not await wait(polled, deadline.seconds_left()):
                return []
            polled.result()
        return polled


class Snapshot(BaseSnapshot):
    """The keys of a prefix at one instant, until it is closed. Its reads raise SnapshotLostError rather than show another instant."""

    async def __aenter__(self) -> "Self":
        if self._cursor is None:
            connection = for_keys(self._client)
            self._note_opened(await finish(connection.snapshot(self._prefix)), connection)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def __await__(self) -> Generator[Any, None, "Self"]:
        return self.__aenter__().__await__()

    async def close(self) -> None:
        opened, self._opened = self._opened, None
        if opened is not None:
            # It ends by itself if its client is closed.
            with suppress(Error):
                await finish(opened[0].close())

    async def get(self, key: Data) -> bytes | None:
        item = await self.get_item(key)
        return item.value if item else None

    async def get_item(self, key: Data) -> Item | None:
        key = as_bytes(key)
        found = await finish(self._snapshot().get(key))
        return Item(key, *found) if found else None

    async def count(self, prefix: Data | None = None) -> int:
        return await finish(self._snapshot().count(self._or_own(prefix)))

    async def list(
        self,
        prefix: Data | None = None,
        *,
        after: Data | None = None,
        before: Data | None = None,
        limit: int | None = None,
        descending: bool = False,
        keys_only: bool = False,
    ) -> Listing:
        arguments = as_list_arguments(self._or_own(prefix), after, before, limit, descending=descending, keys_only=keys_only)
        return Listing(*await finish(self._snapshot().list(arguments)))

    async def scan(self, prefix: Data | None = None, *, after: Data = b"", limit: int | None = None, keys_only: bool = False) -> AsyncIterator[Item]:
        scan = await finish(self._snapshot().scan(as_scan_arguments(self._or_own(prefix), after, limit, keys_only=keys_only)))
        while batch := await finish(scan.next_batch()):
            for item in batch:
                yield Item(*item)


class Cache(BaseCache):
    """A local copy of a prefix that keeps itself up to date. With a hash tag, it never shows half of a transaction."""

    async def __aenter__(self) -> "Self":
        if self._opened is None:
            connection = for_keys(self._client)
            self._opened = await finish(connection.cache(self._prefix)), connection
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def __await__(self) -> Generator[Any, None, "Self"]:
        return self.__aenter__().__await__()

    async def wait(self, timeout: Seconds | None = None) -> bool:
        deadline = Deadline(timeout)
        while (news := self._cache().take_news()) is False:
            if not await wait(ready := self._cache().ready(), deadline.seconds_left()):
                return False
            ready.result()
        return bool(news)


class Transaction(BaseTransaction):
    """What the function of `Client.transact` gets. Its reads see its own writes."""

    async def get(self, key: Data) -> bytes | None:
        return (await self.get_many([key]))[0]

    async def get_many(self, keys: Iterable[Data]) -> Values:
        return await finish(self._run().get_many(as_keys(keys)))

    async def list(
        self,
        prefix: Data,
        *,
        after: Data | None = None,
        before: Data | None = None,
        limit: int | None = None,
        descending: bool = False,
        keys_only: bool = False,
    ) -> Items:
        arguments = as_list_arguments(prefix, after, before, limit, descending=descending, keys_only=keys_only)
        return [Item(*item) for item in await finish(self._run().list(arguments))]


class Client(BaseClient):
    """A client of one cluster. Tasks and event loops can share it, and it works after a fork."""

    async def __aenter__(self) -> "Self":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        self._close()

    async def get(self, key: Data, *, fence: Fencing = None) -> bytes | None:
        found = await finish(for_keys(self).get(as_bytes(key), as_fences(fence)))
        return found[0] if found else None

    async def get_item(self, key: Data, *, fence: Fencing = None) -> Item | None:
        key = as_bytes(key)
        found = await finish(for_keys(self).get(key, as_fences(fence)))
        return Item(key, *found) if found else None

    async def get_many(self, keys: Iterable[Data], *, fence: Fencing = None) -> Values:
        return [found[0] if found else None for found in await finish(for_keys(self).get_many(as_keys(keys), as_fences(fence)))]

    async def put(
        self,
        key: Data,
        value: Data,
        *,
        ttl: Seconds | None = None,
        lease: Lease | Lock | None = None,
        if_exists: bool | None = None,
        if_value: Data | Omitted = OMITTED,
        if_version: int | Omitted = OMITTED,
        fence: Fencing = None,
    ) -> int:
        condition = as_condition(if_exists, if_value, if_version)
        return await finish(for_keys(self).put(as_bytes(key), as_bytes(value), as_lifetime(ttl, lease), condition, as_fences(fence)))

    async def compare_and_set(
        self,
        key: Data,
        expected: Data | None,
        value: Data,
        *,
        ttl: Seconds | None = None,
        lease: Lease | Lock | None = None,
        fence: Fencing = None,
    ) -> bool:
        condition = as_expectation(expected)
        try:
            await finish(for_keys(self).put(as_bytes(key), as_bytes(value), as_lifetime(ttl, lease), condition, as_fences(fence)))
        except ConditionFailedError:
            return False
        return True

    async def delete(
        self,
        key: Data,
        *,
        if_value: Data | Omitted = OMITTED,
        if_version: int | Omitted = OMITTED,
        fence: Fencing = None,
    ) -> bool:
        return await finish(for_keys(self).delete(as_bytes(key), as_condition(None, if_value, if_version), as_fences(fence)))

    async def delete_prefix(self, prefix: Data, *, fence: Fencing = None) -> int:
        return await finish(for_keys(self).delete_prefix(as_prefix_to_delete(prefix), as_fences(fence)))

    async def count(self, prefix: Data = b"", *, loose: bool = False) -> int:
        return await finish(for_keys(self).count(as_bytes(prefix), bool(loose)))

    async def incr(self, key: Data, by: int = 1, *, fence: Fencing = None) -> int:
        return await finish(for_keys(self).increment(as_bytes(key), as_integer(by, "by", -(2**63)), as_fences(fence)))

    async def ttl(self, key: Data) -> float | None:
        return await finish(for_keys(self).ttl(as_bytes(key)))

    async def expire(self, key: Data, ttl: Seconds | None, *, fence: Fencing = None) -> bool:
        return await finish(for_keys(self).set_ttl(as_bytes(key), as_lifetime(ttl, None)[0], as_fences(fence)))

    async def transact(self, function: Callable[[Transaction], Awaitable[T]], *, fence: Fencing = None) -> T:
        connection = for_keys(self)
        run = await finish(connection.transaction())
        while True:
            transaction = Transaction(connection)
            try:
                with transaction._running(run):
                    result = await function(transaction)
            except Exception:
                if (again := await finish(validate(run))) is None:
                    raise
            else:
                if (again := await finish(commit(transaction, run, fence))) is None:
                    return result
            run = again

    async def list(
        self,
        prefix: Data = b"",
        *,
        after: Data | None = None,
        before: Data | None = None,
        limit: int | None = None,
        descending: bool = False,
        keys_only: bool = False,
    ) -> Listing:
        arguments = as_list_arguments(prefix, after, before, limit, descending=descending, keys_only=keys_only)
        return Listing(*await finish(for_keys(self).list(arguments)))

    async def scan(
        self, prefix: Data = b"", *, after: Data = b"", limit: int | None = None, keys_only: bool = False, loose: bool = False
    ) -> AsyncIterator[Item]:
        scan = await finish(for_keys(self).scan(as_scan_arguments(prefix, after, limit, keys_only=keys_only), bool(loose)))
        while batch := await finish(scan.next_batch()):
            for item in batch:
                yield Item(*item)

    def snapshot(self, prefix: Data = b"") -> Snapshot:
        return Snapshot(self, prefix)

    def cache(self, prefix: Data) -> Cache:
        return Cache(self, prefix)

    def watch(
        self,
        key: Data | None = None,
        *,
        prefix: Data | None = None,
        after: str | None | EllipsisType = ...,
        initial: bool | EllipsisType = ...,
        fail_after: Seconds | None = None,
    ) -> Watch:
        return Watch(self, key, prefix, after, initial=initial, fail_after=fail_after)

    def lease(self, ttl: Seconds = 10) -> Lease:
        return Lease(self, ttl, "the lease")

    def lock(self, name: str, *, ttl: Seconds = 10, wait: Seconds | None = None) -> Lock:
        return Lock(self, name, b"", ttl, wait)

    def election(self, name: str, value: Data, *, ttl: Seconds = 10, wait: Seconds | None = None) -> Lock:
        return Lock(self, name, value, ttl, wait)

    async def leader(self, name: str) -> bytes | None:
        return await finish(self._connection().leader(name))

    async def observe(self, name: str, *, timeout: Seconds | None = None) -> AsyncIterator[bytes | None]:
        token, value = await finish(self._connection().next_leader(name, None))
        while True:
            yield value
            change = self._connection().next_leader(name, token)
            try:
                if not await wait(change, Deadline(timeout).seconds_left()):
                    return
                token, value = change.result()
            finally:
                change.cancel()
