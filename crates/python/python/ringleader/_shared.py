"""The parts of leases, locks and watches that never wait, and so are the same with and without asyncio."""

import os
import socket
import time
from types import EllipsisType
from typing import TypeAlias

from . import _native
from ._errors import Error, InvalidError, LostError, UnknownOutcomeError
from ._settings import BaseClient
from ._values import (
    Data,
    Event,
    Events,
    EventWithMore,
    Fence,
    Seconds,
    as_bytes,
    as_milliseconds,
)

Lifetime: TypeAlias = tuple[int | None, int | None]


class Renewed:
    """What is held from the beginning of a `with` block to its end."""

    def __init__(self, client: BaseClient, ttl: Seconds, what: str) -> None:
        self._client, self._ttl_ms, self._what = (
            client,
            as_milliseconds(ttl, "ttl"),
            what,
        )
        self._held: tuple[_native.Lease, _native.Connection] | None = None
        self._is_entered = False
        self._has_keys = False

    def _request(self, connection: _native.Connection) -> _native.Call[_native.Lease]:
        return connection.lease(self._ttl_ms)

    def _begin(self) -> _native.Connection:
        if self._is_entered:
            raise RuntimeError(
                f"{self._what} was entered before; ask the client for a new one"
            )
        self._is_entered = True
        return self._client._connection()

    def _lease(self) -> _native.Lease:
        if self._held is None:
            raise RuntimeError(f"{self._what} can only be used in its `with` block")
        return self._held[0]

    def _check_end(
        self, unanswered: Error | None, *, was_held: bool, has_failed: bool
    ) -> None:
        self._held = None
        if not was_held and not has_failed:
            raise LostError(f"{self._what} was lost before the end of its block")
        # A lock that could not be released ends with its TTL. But the next statement may rely on a lease's keys being gone.
        if unanswered and not has_failed and (self._has_keys or isinstance(self, BaseLease)):
            raise UnknownOutcomeError(
                f"the keys of {self._what} may remain for a while: {unanswered}"
            ) from unanswered

    @property
    def is_held(self) -> bool:
        """Whether it is still valid. Once this is false, it stays so."""
        return self._held is not None and self._lease().is_held()


class BaseLease(Renewed):
    @property
    def id(self) -> int:
        return self._lease().id()


class BaseLock(Renewed):
    def __init__(
        self,
        client: BaseClient,
        name: str,
        value: Data,
        ttl: Seconds,
        wait: Seconds | None,
    ) -> None:
        if not isinstance(name, str):
            raise TypeError(f"the name of a lock is a str, not {type(name).__name__}")
        super().__init__(client, ttl, f"the lock {name}")
        self.name, self._value = name, as_bytes(value)
        self._wait_ms = (
            None if wait is None else as_milliseconds(wait, "wait", may_be_zero=True)
        )

    def _request(self, connection: _native.Connection) -> _native.Call[_native.Lease]:
        # Two holders with one name would count as the same.
        holder = f"{socket.gethostname()}:{os.getpid()}:{os.urandom(8).hex()}"
        return connection.lock(
            self.name, holder, self._value, self._ttl_ms, self._wait_ms
        )

    @property
    def token(self) -> int:
        """Greater than the token of each earlier holder."""
        return self._lease().token()

    @property
    def fence(self) -> Fence:
        return Fence(self.name, self.token)


def as_lifetime(ttl: Seconds | None, lease: Renewed | None) -> Lifetime:
    if lease is None:
        return None if ttl is None else as_milliseconds(ttl, "ttl"), None
    if not isinstance(lease, Renewed):
        raise TypeError(f"lease must be a Lease or a Lock, not {type(lease).__name__}")
    if ttl is not None:
        raise InvalidError("give ttl or lease, not both")
    if not lease.is_held:
        raise LostError(f"not done: {lease._what} is not held")
    lease._has_keys = True
    return None, lease._lease().id()


def as_prefix_to_delete(prefix: Data) -> bytes:
    if not (prefix := as_bytes(prefix)):
        raise InvalidError(
            "the prefix is empty, and so stands for all keys; use `dhtctl delr --all` if you mean that"
        )
    return prefix


class BaseWatch:
    def __init__(
        self,
        client: BaseClient,
        key: Data | None,
        prefix: Data | None,
        after: str | None | EllipsisType,
        *,
        initial: bool | EllipsisType,
        fail_after: Seconds | None = None,
    ) -> None:
        target = prefix if key is None else key
        if target is None or (key is not None and prefix is not None):
            raise InvalidError("give either a key or a prefix")
        # The cursor of a watch that has not loaded is None.
        if after is None and initial is ...:
            raise InvalidError(
                "after is None; add initial=True to load the current values then, or initial=False to watch from now on"
            )
        after, initial = (
            None if after is ... else after,
            initial is not ... and bool(initial),
        )
        fail_after_ms = (
            None if fail_after is None else as_milliseconds(fail_after, "fail_after")
        )
        self._client, self._arguments = (
            client,
            (as_bytes(target), key is None, after, initial, fail_after_ms),
        )
        # Of threads or tasks that open it together, the first counts. A lock could be inherited while it is held.
        self._opened: list[tuple[_native.Watch, _native.Connection]] = []
        self._is_closed = False
        # Before it is open, and after its end.
        self._cursor = after

    def _must_open(self) -> bool:
        return not self._opened and not self._is_closed

    def _note_opened(
        self, watch: _native.Watch, connection: _native.Connection
    ) -> None:
        self._opened.append((watch, connection))
        del self._opened[0 if self._is_closed else 1 :]

    def _watch(self) -> _native.Watch | None:
        return next((watch for watch, _ in self._opened[:1]), None)

    def _poll(
        self, *, only_initial: bool, whole_transaction: bool
    ) -> Events | _native.Call[bool]:
        """Events, or what to wait for. No events if no more will come."""
        watch = self._watch()
        if (
            watch is None
            or self._is_closed
            or (only_initial and not watch.is_loading())
        ):
            return []
        if arrived := watch.poll(whole_transaction):
            return [
                (EventWithMore if event[4] else Event)(*event[:4]) for event in arrived
            ]
        return [] if only_initial and not watch.is_loading() else watch.ready()

    @property
    def cursor(self) -> str | None:
        """The place after the last event. None before the watch is open, and while it still reports the initial values."""
        watch = self._watch()
        return self._cursor if watch is None else watch.cursor()

    @property
    def is_current(self) -> bool:
        """Whether the events so far show the present: it has loaded, has caught up, and hears from all its partitions."""
        watch = self._watch()
        return watch is not None and watch.is_current()

    def close(self) -> None:
        """Ends the iteration, also in another thread or task."""
        try:
            self._cursor = self.cursor
        except Error:
            self._cursor = None
        self._is_closed = True
        if watch := self._watch():
            watch.close()
        self._opened.clear()


class Deadline:
    """The end of a wait that may take several steps."""

    def __init__(self, timeout: Seconds | None) -> None:
        self._end = (
            None
            if timeout is None
            else time.monotonic()
            + as_milliseconds(timeout, "timeout", may_be_zero=True) / 1000
        )

    def seconds_left(self) -> float | None:
        return None if self._end is None else max(self._end - time.monotonic(), 0)
