"""The parts of transactions that never wait, and so are the same with and without asyncio."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from . import _native
from ._errors import InvalidError
from ._fences import as_fences, named_fence
from ._settings import BaseClient
from ._shared import BaseLease, BaseLock, as_lifetime
from ._values import Data, Fence, Seconds, Unfenced, as_bytes, as_integer

RUNNING: ContextVar[tuple["BaseTransaction", ...]] = ContextVar("ringleader.transactions", default=())
"""The transactions whose functions this thread, greenlet or task is in. A task that such a function creates is in it too."""


class BaseTransaction:
    def __init__(self, connection: _native.Connection) -> None:
        self._connection = connection
        self._native: _native.Run | None = None
        self._has_written = False

    def put(self, key: Data, value: Data, *, ttl: Seconds | None = None, lease: BaseLease | BaseLock | None = None) -> None:
        self._writing_run().put(as_bytes(key), as_bytes(value), as_lifetime(ttl, lease))

    def delete(self, key: Data) -> None:
        self._writing_run().delete(as_bytes(key))

    def incr(self, key: Data, by: int = 1) -> None:
        """Adds without reading, so it never conflicts."""
        self._writing_run().increment(as_bytes(key), as_integer(by, "by", -(2**63)))

    def _run(self) -> _native.Run:
        if self._native is None:
            raise RuntimeError("the transaction is over; use it only in its function")
        return self._native

    def _writing_run(self) -> _native.Run:
        self._has_written = True
        return self._run()

    @contextmanager
    def _running(self, run: _native.Run) -> Iterator[None]:
        self._native = run
        outer = RUNNING.set((*RUNNING.get(), self))
        try:
            yield
        finally:
            self._native = None
            RUNNING.reset(outer)


def commit(transaction: BaseTransaction, run: _native.Run, fence: BaseLock | Fence | Unfenced | None) -> _native.Call[_native.Run | None]:
    """The call returns the next run if something that was read has changed. Otherwise the writes are made."""
    return run.end(False, as_fences(fence) if transaction._has_written else (named_fence(fence), []))


def validate(run: _native.Run) -> _native.Call[_native.Run | None]:
    """After an exception. It may come from values that never existed together."""
    return run.end(True, (None, []))


def for_keys(client: BaseClient) -> _native.Connection:
    """The connection for a call for keys. In a function, a write would be made in each run, and the commit would not check a read."""
    connection = client._connection()
    for transaction in RUNNING.get():
        if transaction._native is not None and transaction._connection is connection:
            advice = "use the function's argument, as in tx.get or tx.put, or make the call before or after the transaction"
            raise InvalidError(f"a transaction's function can't use its client for keys; {advice}")
    return connection
