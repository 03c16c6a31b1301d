"""Waits for native calls in a thread. Under gevent and eventlet, the thread's other greenlets run meanwhile."""

import importlib
import itertools
import os
import sys
import weakref
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any, TypeVar

from . import _native

T = TypeVar("T")


class Greenlets(ABC):
    """Those of one hub in one process. The hub reads a socket that the runtime writes to."""

    def __init__(self) -> None:
        self.process = os.getpid()
        self.inbox = _native.Inbox()
        self.numbers = itertools.count()
        self.wakers: dict[int, Callable[[], None]] = {}
        self.stop_reading: Callable[[], None] | None = None

    @abstractmethod
    def read(self, hub: Any) -> Callable[[], None]:
        """Lets the hub call `wake` whenever the inbox is readable. Returns the function that ends this."""

    @abstractmethod
    def new_event(self) -> tuple[Callable[[], None], Callable[[float | None], object]]:
        """A function that sets a new event, and one that waits for it. That one returns a false value after its timeout."""

    def stop(self) -> None:
        if self.stop_reading is not None:
            self.stop_reading()
            self.stop_reading = None

    def wake(self, *_: object) -> None:
        if self.process == os.getpid():
            done = self.inbox.take()
        else:
            # The calls are the parent's, so the greenlets that wait for them get a ForkError.
            self.stop()
            done = list(self.wakers)
        for number in done:
            if waker := self.wakers.pop(number, None):
                waker()

    def wait(self, hub: Any, call: _native.Call[object], seconds: float | None) -> bool:
        number = next(self.numbers)
        call.notify(self.inbox, number)
        self.wakers[number], wait_for_event = self.new_event()
        try:
            self.stop_reading = self.stop_reading or self.read(hub)
            return bool(wait_for_event(seconds))
        finally:
            self.wakers.pop(number, None)
            # A hub keeps running as long as it reads.
            if not self.wakers:
                self.stop()


class OfGevent(Greenlets):
    watcher: Any = None

    @staticmethod
    def hub() -> Any:
        """The hub of this thread, or None if it has no greenlets."""
        gevent, monkey = sys.modules.get("gevent"), sys.modules.get("gevent.monkey")
        if gevent is None:
            return None
        is_patched = monkey is not None and monkey.is_anything_patched()
        return gevent.get_hub() if is_patched or isinstance(gevent.getcurrent(), gevent.Greenlet) else None

    def read(self, hub: Any) -> Callable[[], None]:
        self.watcher = self.watcher or hub.loop.io(self.inbox.fileno(), 1)
        self.watcher.start(self.wake)
        return lambda: self.watcher.stop()

    def new_event(self) -> tuple[Callable[[], None], Callable[[float | None], object]]:
        event = importlib.import_module("gevent.event").Event()
        return event.set, event.wait


class OfEventlet(Greenlets):
    @staticmethod
    def hub() -> Any:
        """The hub of this thread, or None if it has no greenlets. `get_hub` would create one."""
        of_thread = getattr(sys.modules.get("eventlet.hubs"), "_threadlocal", None)
        hub = getattr(of_thread, "hub", None)
        # The hub's own callbacks can't switch to it.
        return None if hub is None or hub.greenlet is sys.modules["greenlet"].getcurrent() else hub

    def read(self, hub: Any) -> Callable[[], None]:
        listener = hub.add(hub.READ, self.inbox.fileno(), self.wake, self.wake, None)
        return lambda: hub.remove(listener)

    def new_event(self) -> tuple[Callable[[], None], Callable[[float | None], object]]:
        event = importlib.import_module("eventlet.event").Event()
        return lambda: event.send(result=True), event.wait


BY_HUB: weakref.WeakKeyDictionary[Any, Greenlets] = weakref.WeakKeyDictionary()


def wait(call: _native.Call[object], seconds: float | None) -> bool:
    """Returns whether the call is done. It goes on if the wait ends before."""
    for kind in (OfGevent, OfEventlet):
        if (hub := kind.hub()) is not None:
            greenlets = BY_HUB.get(hub)
            if greenlets is None or greenlets.process != os.getpid():
                greenlets = BY_HUB[hub] = kind()
            return greenlets.wait(hub, call, seconds)
    return call.wait(seconds)


def finish(call: _native.Call[T]) -> T:
    try:
        wait(call, None)
    except BaseException:
        call.cancel()
        raise
    return call.result()
