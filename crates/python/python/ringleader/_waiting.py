"""Waits for native calls in a thread. Under gevent, the thread's other greenlets run meanwhile."""

import importlib
import itertools
import os
import sys
import weakref
from types import ModuleType
from typing import Any, TypeVar

from . import _native

T = TypeVar("T")


class Greenlets:
    """Those of one hub in one process. The hub reads a socket that the runtime writes to."""

    def __init__(self, hub: Any) -> None:
        self.process = os.getpid()
        self.inbox = _native.Inbox()
        self.numbers = itertools.count()
        self.events: dict[int, Any] = {}
        self.new_event = importlib.import_module("gevent.event").Event
        self.watcher = hub.loop.io(self.inbox.fileno(), 1)

    def wake(self) -> None:
        if self.process == os.getpid():
            done = self.inbox.take()
        else:
            # The calls are the parent's, so the greenlets that wait for them get a ForkError.
            self.watcher.stop()
            done = list(self.events)
        for number in done:
            if number in self.events:
                self.events[number].set()

    def wait(self, call: _native.Call[object], seconds: float | None) -> bool:
        number = next(self.numbers)
        call.notify(self.inbox, number)
        event = self.events[number] = self.new_event()
        if not self.watcher.active:
            self.watcher.start(self.wake)
        try:
            return bool(event.wait(seconds))
        finally:
            del self.events[number]
            # A watcher keeps its hub running.
            if not self.events:
                self.watcher.stop()


BY_HUB: weakref.WeakKeyDictionary[Any, Greenlets] = weakref.WeakKeyDictionary()


def has_greenlets(gevent: ModuleType) -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return isinstance(gevent.getcurrent(), gevent.Greenlet) or (monkey is not None and monkey.is_anything_patched())


def wait(call: _native.Call[object], seconds: float | None) -> bool:
    """Returns whether the call is done. It goes on if the wait ends before."""
    gevent = sys.modules.get("gevent")
    if gevent is None or not has_greenlets(gevent):
        return call.wait(seconds)
    hub = gevent.get_hub()
    greenlets = BY_HUB.get(hub)
    if greenlets is None or greenlets.process != os.getpid():
        greenlets = BY_HUB[hub] = Greenlets(hub)
    return greenlets.wait(call, seconds)


def finish(call: _native.Call[T]) -> T:
    try:
        wait(call, None)
    except BaseException:
        call.cancel()
        raise
    return call.result()
