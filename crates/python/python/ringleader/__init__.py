"""The client for Ringleader: transactions over any keys, fenced locks and watches, which survive failovers.

    db = ringleader.Client()
    db.put("hello", "world")

`ringleader.asyncio` has the same client for asyncio.
"""

from ._blocking import Cache, Client, Lease, Lock, Snapshot, Transaction, Watch
from ._errors import (
    CompactedError,
    ConditionFailedError,
    ConflictError,
    DeniedError,
    Error,
    FencedError,
    ForkError,
    InvalidError,
    LockHeldError,
    LostError,
    NotDoneError,
    SnapshotLostError,
    UnavailableError,
    UnknownOutcomeError,
)
from ._values import UNFENCED, Event, Fence, Item, Listing

__all__ = [
    "UNFENCED",
    "Cache",
    "Client",
    "CompactedError",
    "ConditionFailedError",
    "ConflictError",
    "DeniedError",
    "Error",
    "Event",
    "Fence",
    "FencedError",
    "ForkError",
    "InvalidError",
    "Item",
    "Lease",
    "Listing",
    "Lock",
    "LockHeldError",
    "LostError",
    "NotDoneError",
    "Snapshot",
    "SnapshotLostError",
    "Transaction",
    "UnavailableError",
    "UnknownOutcomeError",
    "Watch",
]
