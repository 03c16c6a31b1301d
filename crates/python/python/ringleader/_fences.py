"""Which fences a call carries: the one that it names, and those of the locks whose blocks it is in.

A context variable has these locks. So a task that is created in a block shares them, while a new thread or greenlet begins
without any. A lock counts only until its block is left, and only in the process that has entered it.
"""

import os
import weakref
from contextvars import ContextVar
from typing import TypeAlias

from . import _native
from ._errors import LostError
from ._shared import BaseLock
from ._values import UNFENCED, Fence, Unfenced

Fences: TypeAlias = tuple[Fence | None, list[_native.Lease]]
"""The native part leaves out the locks of other clusters."""

ENTERED: ContextVar[tuple["weakref.ref[FencingLock]", ...]] = ContextVar("ringleader.locks", default=())
"""The innermost lock comes last. The references are weak, because a lock that its program forgets must end."""


class FencingLock(BaseLock):
    _block: tuple[int, _native.Lease] | None = None
    """While its block lasts: the process that has entered it, and the grant."""

    def _enter_block(self) -> None:
        self._block = os.getpid(), self._lease()
        still_open = [entered for entered in ENTERED.get() if (lock := entered()) and lock._block]
        ENTERED.set((*still_open, weakref.ref(self)))

    def _leave_block(self) -> None:
        # Other contexts have it too, and blocks may be left in any order.
        self._block = None


def named_fence(fence: BaseLock | Fence | Unfenced | None) -> Fence | None:
    if isinstance(fence, BaseLock):
        if not fence.is_held:
            raise LostError(f"not done: the lock {fence.name} is not held")
        return fence.fence
    if fence is None or isinstance(fence, tuple):
        return fence
    if fence is not UNFENCED:
        raise TypeError(f"fence must be a Lock, a Fence or ringleader.UNFENCED, not {type(fence).__name__}")
    return None


def as_fences(fence: BaseLock | Fence | Unfenced | None) -> Fences:
    if fence is UNFENCED or not (locks := ENTERED.get()):
        return named_fence(fence), []
    process, blocks = os.getpid(), [lock._block for entered in locks if (lock := entered())]
    return named_fence(fence), [block[1] for block in blocks if block and block[0] == process]
