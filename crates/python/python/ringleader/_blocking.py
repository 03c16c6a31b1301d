"""The client for threads. `ringleader.asyncio` has the same names."""

import inspect
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from types import EllipsisType
from typing import TYPE_CHECKING, TypeAlias, TypeVar

from ._copies import BaseCache, BaseSnapshot
from ._errors import ConditionFailedError, Error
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
from ._waiting import finish, wait

if TYPE_CHECKING:
    from typing import Self

T = TypeVar("T")


class Held(Renewed):
    def __enter__(self) -> "Self":
        connection = self._begin()
        self._held = finish(self._request(connection)), connection
        return self

    def __exit__(self, failure: type[BaseException] | None, *_: object) -> None:
        was_held, unanswered = False, None
        try:
            was_held = self.is_held
            finish(self._lease().revoke())
        except Error as error:
            unanswered = error
        self._check_end(unanswered, was_held=was_held, has_failed=failure is not None)

    def wait_lost(self, timeout: Seconds | None = None) -> bool:
        """Waits until it is lost or released. Returns False if it is still held after `timeout`."""
        seconds = None if timeout is None else as_milliseconds(timeout, "timeout", may_be_zero=True) / 1000
        return not self.is_held or wait(self._lease().lost(), seconds)


class Lease(BaseLease, Held):
    """Keys that are put with it are gone when its block is left."""


class Lock(FencingLock, Held):
    """A lock, or the leadership of an election. The writes in its block carry its fence. As `lease`, it takes keys along."""

    def __enter__(self) -> "Self":
        super().__enter__()
        self._enter_block()
        return self

    def __exit__(self, failure: type[BaseException] | None, *_: object) -> None:
        self._leave_block()
        super().__exit__(failure)


Fencing: TypeAlias = Lock | Fence | Unfenced | None
"""A fence beside those of the locks around the call, or `UNFENCED` for none at all."""


class Watch(BaseWatch):
    """Each change once, and in order for each key. It begins with its `with` block, or else with the iteration."""

    def __enter__(self) -> "Self":
        if self._must_open():
            connection = for_keys(self._client)
            self._note_opened(finish(connection.watch(*self._arguments)), connection)
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __iter__(self) -> "Watch":
        return self

    def __next__(self) -> Event:
        if event := self.next():
            return event
        raise StopIteration

    def next(self, timeout: Seconds | None = None) -> Event | None:
        """The next event. None after `timeout`, or if the watch is closed."""
        events = self._next(timeout)
        return events[0] if events else None

    def next_transaction(self, timeout: Seconds | None = None) -> Events:
        """The events of the next transaction, in the order of its steps, or none as in `next`. A prefix needs a hash tag for this."""
        return self._next(timeout, whole_transaction=True)

    def initial_events(self) -> Iterator[Event]:
        """The initial values, which show one instant. Then the watch has a cursor."""
        while events := self._next(None, only_initial=True):
            yield events[0]

    def _next(self, timeout: Seconds | None, *, only_initial: bool = False, whole_transaction: bool = False) -> Events:
        self.__enter__()
        deadline = Deadline(timeout)
        while not isinstance(polled := self._poll(only_initial=only_initial, whole_transaction=whole_transaction), list):
            if not wait(polled, deadline.seconds_left()):
                return []
            polled.result()
        return polled


class Snapshot(BaseSnapshot):
    """The keys of a prefix at one instant, until it is closed. Its reads raise SnapshotLostError rather than show another instant."""

    def __enter__(self) -> "Self":
        if self._cursor is None:
            connection = for_keys(self._client)
            self._note_opened(finish(connection.snapshot(self._prefix)), connection)
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        opened, self._opened = self._opened, None
        if opened is not None:
            # It ends by itself if its client is closed.
            with suppress(Error):
                finish(opened[0].close())

    def get(self, key: Data) -> bytes | None:
        item = self.get_item(key)
        return item.value if item else None

    def get_item(self, key: Data) -> Item | None:
        key = as_bytes(key)
        found = finish(self._snapshot().get(key))
        return Item(key, *found) if found else None

    def count(self, prefix: Data | None = None) -> int:
        """As `Client.count`. In all reads, a prefix begins with that of the snapshot, which is the default."""
        return finish(self._snapshot().count(self._or_own(prefix)))

    def list(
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
        return Listing(*finish(self._snapshot().list(arguments)))

    def scan(self, prefix: Data | None = None, *, after: Data = b"", limit: int | None = None, keys_only: bool = False) -> Iterator[Item]:
        scan = finish(self._snapshot().scan(as_scan_arguments(self._or_own(prefix), after, limit, keys_only=keys_only)))
        while batch := finish(scan.next_batch()):
            yield from map(Item._make, batch)


class Cache(BaseCache):
    """A local copy of a prefix that keeps itself up to date. With a hash tag, it never shows half of a transaction."""

    def __enter__(self) -> "Self":
        if self._opened is None:
            connection = for_keys(self._client)
            self._opened = finish(connection.cache(self._prefix)), connection
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def wait(self, timeout: Seconds | None = None) -> bool:
        """Waits until the keys have changed since the last call. Returns False after `timeout`, or if the cache is closed."""
        deadline = Deadline(timeout)
        while (news := self._cache().take_news()) is False:
            if not wait(ready := self._cache().ready(), deadline.seconds_left()):
                return False
            ready.result()
        return bool(news)


class Transaction(BaseTransaction):
    """What the function of `Client.transact` gets. Its reads see its own writes."""

    def get(self, key: Data) -> bytes | None:
        return self.get_many([key])[0]

    def get_many(self, keys: Iterable[Data]) -> Values:
        return finish(self._run().get_many(as_keys(keys)))

    def list(
        self,
        prefix: Data,
        *,
        after: Data | None = None,
        before: Data | None = None,
        limit: int | None = None,
        descending: bool = False,
        keys_only: bool = False,
    ) -> Items:
        """As `Client.list`, for a prefix with a hash tag. The function also runs again if a key is inserted that it would have listed."""
        arguments = as_list_arguments(prefix, after, before, limit, descending=descending, keys_only=keys_only)
        return [Item(*item) for item in finish(self._run().list(arguments))]


class Client(BaseClient):
    """A client of one cluster. Threads can share it, and it works after a fork."""

    def __enter__(self) -> "Self":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Ends its connections and watches, and the renewals of its leases. A later call connects again."""
        self._close()

    def get(self, key: Data, *, fence: Fencing = None) -> bytes | None:
        """The value, or None if the key doesn't exist. With `fence`, it fails if that grant has ended."""
        found = finish(for_keys(self).get(as_bytes(key), as_fences(fence)))
        return found[0] if found else None

    def get_item(self, key: Data, *, fence: Fencing = None) -> Item | None:
        """As `get`, with the version."""
        key = as_bytes(key)
        found = finish(for_keys(self).get(key, as_fences(fence)))
        return Item(key, *found) if found else None

    def get_many(self, keys: Iterable[Data], *, fence: Fencing = None) -> Values:
        """The values at one instant."""
        return [found[0] if found else None for found in finish(for_keys(self).get_many(as_keys(keys), as_fences(fence)))]

    def put(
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
        """Returns the key's new version. Raises ConditionFailedError if an `if_…` doesn't hold."""
        condition = as_condition(if_exists, if_value, if_version)
        return finish(for_keys(self).put(as_bytes(key), as_bytes(value), as_lifetime(ttl, lease), condition, as_fences(fence)))

    def compare_and_set(
        self,
        key: Data,
        expected: Data | None,
        value: Data,
        *,
        ttl: Seconds | None = None,
        lease: Lease | Lock | None = None,
        fence: Fencing = None,
    ) -> bool:
        """Puts the value if the key has the expected one, or with None if it is absent. Returns whether it did."""
        condition = as_expectation(expected)
        try:
            finish(for_keys(self).put(as_bytes(key), as_bytes(value), as_lifetime(ttl, lease), condition, as_fences(fence)))
        except ConditionFailedError:
            return False
        return True

    def delete(
        self,
        key: Data,
        *,
        if_value: Data | Omitted = OMITTED,
        if_version: int | Omitted = OMITTED,
        fence: Fencing = None,
    ) -> bool:
        """Returns whether the key existed. Raises ConditionFailedError if an `if_…` doesn't hold."""
        return finish(for_keys(self).delete(as_bytes(key), as_condition(None, if_value, if_version), as_fences(fence)))

    def delete_prefix(self, prefix: Data, *, fence: Fencing = None) -> int:
        """Deletes the keys with a prefix in many steps, and returns their number. Keys that are written meanwhile may stay."""
        return finish(for_keys(self).delete_prefix(as_prefix_to_delete(prefix), as_fences(fence)))

    def count(self, prefix: Data = b"", *, loose: bool = False) -> int:
        """How many keys have this prefix at one instant, unless it is `loose` as in `scan`."""
        return finish(for_keys(self).count(as_bytes(prefix), bool(loose)))

    def incr(self, key: Data, by: int = 1, *, fence: Fencing = None) -> int:
        """Adds to a decimal integer, and returns the sum. A missing key counts as 0."""
        return finish(for_keys(self).increment(as_bytes(key), as_integer(by, "by", -(2**63)), as_fences(fence)))

    def ttl(self, key: Data) -> float | None:
        """The seconds that the key has left: `math.inf` if it has no TTL, and None if it doesn't exist."""
        return finish(for_keys(self).ttl(as_bytes(key)))

    def expire(self, key: Data, ttl: Seconds | None, *, fence: Fencing = None) -> bool:
        """Lets the key live for `ttl` from now, or with None for ever. Returns whether it exists."""
        return finish(for_keys(self).set_ttl(as_bytes(key), as_lifetime(ttl, None)[0], as_fences(fence)))

    def transact(self, function: Callable[[Transaction], T], *, fence: Fencing = None) -> T:
        """Calls the function, and makes its writes together. If something that it has read has changed, it is called again.

        Inside the function, this client's calls for keys raise InvalidError.
        """
        connection = for_keys(self)
        run = finish(connection.transaction())
        while True:
            transaction = Transaction(connection)
            try:
                with transaction._running(run):
                    result = function(transaction)
            except Exception:
                if (again := finish(validate(run))) is None:
                    raise
            else:
                if inspect.iscoroutine(result):
                    result.close()
                    raise TypeError("the function is a coroutine function; use ringleader.asyncio")
                if (again := finish(commit(transaction, run, fence))) is None:
                    return result
            run = again

    def list(
        self,
        prefix: Data = b"",
        *,
        after: Data | None = None,
        before: Data | None = None,
        limit: int | None = None,
        descending: bool = False,
        keys_only: bool = False,
    ) -> Listing:
        """The keys with a prefix at one instant, in byte order. `after` and `before` are whole keys, and not included."""
        arguments = as_list_arguments(prefix, after, before, limit, descending=descending, keys_only=keys_only)
        return Listing(*finish(for_keys(self).list(arguments)))

    def scan(
        self, prefix: Data = b"", *, after: Data = b"", limit: int | None = None, keys_only: bool = False, loose: bool = False
    ) -> Iterator[Item]:
        """The keys with a prefix at one instant, in byte order. With `keys_only`, the values are empty.

        A long scan can raise SnapshotLostError. A `loose` one survives failovers instead, but may show half of a transaction.
        """
        scan = finish(for_keys(self).scan(as_scan_arguments(prefix, after, limit, keys_only=keys_only), bool(loose)))
        while batch := finish(scan.next_batch()):
            yield from map(Item._make, batch)

    def snapshot(self, prefix: Data = b"") -> Snapshot:
        """For several reads at the same instant. Close it, or use it in a `with` block."""
        return Snapshot(self, prefix).__enter__()

    def cache(self, prefix: Data) -> Cache:
        """Loads the keys with a prefix, and follows their changes until it is closed."""
        return Cache(self, prefix).__enter__()

    def watch(
        self,
        key: Data | None = None,
        *,
        prefix: Data | None = None,
        after: str | None | EllipsisType = ...,
        initial: bool | EllipsisType = ...,
        fail_after: Seconds | None = None,
    ) -> Watch:
        """The changes from now on, or `after` a cursor. With `initial`, the current values come first, unless there is a cursor.

        It waits for an unavailable partition, or raises UnavailableError after `fail_after`.
        """
        return Watch(self, key, prefix, after, initial=initial, fail_after=fail_after)

    def lease(self, ttl: Seconds = 10) -> Lease:
        """It is renewed during its `with` block. If this process dies, it ends after `ttl`."""
        return Lease(self, ttl, "the lease")

    def lock(self, name: str, *, ttl: Seconds = 10, wait: Seconds | None = None) -> Lock:
        """It is held during its `with` block. Entering raises LockHeldError after `wait`, and leaving LostError if it was lost."""
        return Lock(self, name, b"", ttl, wait)

    def election(self, name: str, value: Data, *, ttl: Seconds = 10, wait: Seconds | None = None) -> Lock:
        """As `lock`. The leader publishes a value, such as its address."""
        return Lock(self, name, value, ttl, wait)

    def leader(self, name: str) -> bytes | None:
        """The value of an election's leader, if it has one."""
        return finish(self._connection().leader(name))

    def observe(self, name: str, *, timeout: Seconds | None = None) -> Iterator[bytes | None]:
        """What `leader` returns: now, and after each change of the leader. It ends if there is none for `timeout`."""
        token, value = finish(self._connection().next_leader(name, None))
        while True:
            yield value
            change = self._connection().next_leader(name, token)
            try:
                if not wait(change, Deadline(timeout).seconds_left()):
                    return
                token, value = change.result()
            finally:
                change.cancel()
