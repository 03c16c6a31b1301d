"""The parts of transactions that never wait, and so are the same with and without asyncio."""

import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from . import _native
from ._settings import BaseClient
from ._shared import BaseLease, BaseLock, as_fence, as_lifetime
from ._values import Data, Fence, Seconds, as_bytes, as_integer

RUNNING: ContextVar["BaseTransaction | None"] = ContextVar("ringleader.transaction", default=None)
"""The transaction whose function this thread, greenlet or task is in."""


class BaseTransaction:
    def __init__(self, connection: _native.Connection) -> None:
        self._connection = connection
        self._native: _native.Run | None = None

    def put(self, key: Data, value: Data, *, ttl: Seconds | None = None, lease: BaseLease | None = None) -> None:
        self._run().put(as_bytes(key), as_bytes(value), as_lifetime(ttl, lease))

    def delete(self, key: Data) -> None:
        self._run().delete(as_bytes(key))

    def incr(self, key: Data, by: int = 1) -> None:
        """Adds without reading, so it never conflicts."""
        self._run().increment(as_bytes(key), as_integer(by, "by", -(2**63)))

    def _run(self) -> _native.Run:
        if self._native is None:
            raise RuntimeError("the transaction is over; use it only in its function")
        return self._native

    @contextmanager
    def _running(self, run: _native.Run) -> Iterator[None]:
        self._native = run
        outer = RUNNING.set(self)
        try:
            yield
        finally:
            self._native = None
            RUNNING.reset(outer)


def commit(run: _native.Run, fence: BaseLock | Fence | None) -> _native.Call[_native.Run | None]:
    """The call returns the next run if something that was read has changed. Otherwise the writes are made."""
    return run.end(False, as_fence(fence))


def validate(run: _native.Run) -> _native.Call[_native.Run | None]:
    """After an exception. It may come from values that never existed together."""
    return run.end(True, None)


def warn_in_transaction(client: BaseClient) -> None:
    """For the client's reads: the transaction would commit although their keys have changed."""
    transaction = RUNNING.get()
    if transaction is not None and transaction._native is not None and transaction._connection is client._connection():
        advice = "read through the function's argument, as in tx.get or tx.list"
        warnings.warn(f"this read is not part of the transaction, which won't notice if the keys change; {advice}", stacklevel=3)
