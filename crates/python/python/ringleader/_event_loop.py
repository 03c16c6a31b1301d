"""Waits for native calls on an event loop. The loop reads a socket that the runtime writes to, so no thread is needed."""

import asyncio
import itertools
import os
import weakref
from typing import TypeVar

from . import _native

T = TypeVar("T")


class Waiters:
    """Of one loop in one process."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.process = os.getpid()
        self.inbox = _native.Inbox()
        self.numbers = itertools.count()
        self.futures: dict[int, asyncio.Future[None]] = {}
        loop.add_reader(self.inbox.fileno(), self.wake)

    def wake(self) -> None:
        for number in self.inbox.take():
            future = self.futures.get(number)
            if future is not None and not future.done():
                future.set_result(None)


BY_LOOP: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, Waiters] = weakref.WeakKeyDictionary()


async def wait(call: _native.Call[object], seconds: float | None) -> bool:
    """Returns whether the call is done. It goes on if the wait ends before."""
    loop = asyncio.get_running_loop()
    waiters = BY_LOOP.get(loop)
    if waiters is None or waiters.process != os.getpid():
        waiters = BY_LOOP[loop] = Waiters(loop)
    number = next(waiters.numbers)
    call.notify(waiters.inbox, number)
    future = waiters.futures[number] = loop.create_future()
    try:
        await (future if seconds is None else asyncio.wait([future], timeout=seconds))
    finally:
        del waiters.futures[number]
    return future.done()


async def finish(call: _native.Call[T]) -> T:
    try:
        await wait(call, None)
    except BaseException:
        call.cancel()
        raise
    return call.result()
