"""What calls take and return."""

import math
from collections.abc import Iterable
from datetime import timedelta
from enum import Enum
from typing import Final, NamedTuple, TypeAlias

from ._errors import InvalidError

Data: TypeAlias = bytes | str | bytearray | memoryview
"""A key or a value. Text is stored as UTF-8."""
Seconds: TypeAlias = float | timedelta


class Omitted(Enum):
    """The default of an argument for which an explicit None is an error."""

    OMITTED = "omitted"

    def __repr__(self) -> str:
        return "..."


OMITTED: Final = Omitted.OMITTED


class Unfenced(Enum):
    UNFENCED = "unfenced"

    def __repr__(self) -> str:
        return "ringleader.UNFENCED"


UNFENCED: Final = Unfenced.UNFENCED
"""As `fence`, it lets a call inside a lock's block go without the lock's fence."""


class Item(NamedTuple):
    key: bytes
    value: bytes
    version: int
    """Grows with each write of the key."""


class Listing(list[Item]):
    """The items of a range at one instant."""

    def __init__(self, items: Iterable[tuple[bytes, bytes, int]], cursor: str) -> None:
        super().__init__(map(Item._make, items))
        self.cursor = cursor
        """A watch of the same prefix `after` it reports each later change."""


Items: TypeAlias = list[Item]
Values: TypeAlias = list[bytes | None]
"""For classes in which `list` is a method."""


class Event(NamedTuple):
    key: bytes
    value: bytes | None
    """None if the key was deleted."""
    version: int
    expired: bool
    """The key was deleted because its TTL or its lease has ended."""

    @property
    def more(self) -> bool:
        """The next event belongs to the same transaction. Without a hash tag, each partition's part counts as a transaction."""
        return isinstance(self, EventWithMore)


class EventWithMore(Event):
    """Where a transaction ends is no part of a change, so events unpack and compare without it."""

    __slots__ = ()


Events: TypeAlias = list[Event]


class Fence(NamedTuple):
    """A lock's name and token. Unlike the lock, it can be given to another process."""

    name: str
    token: int


def as_bytes(data: Data) -> bytes:
    if isinstance(data, bytes):
        return data
    if isinstance(data, str):
        return data.encode()
    if isinstance(data, bytearray | memoryview):
        return bytes(data)
    raise TypeError(f"keys and values are bytes or str, not {type(data).__name__}")


def as_keys(keys: Iterable[Data]) -> list[bytes]:
    if isinstance(keys, str | bytes):
        raise TypeError("give a list of keys, not one key")
    return [as_bytes(key) for key in keys]


def as_milliseconds(time: Seconds, name: str, *, may_be_zero: bool = False) -> int:
    seconds = time.total_seconds() if isinstance(time, timedelta) else time
    if not 0 <= seconds < 1e15 or (seconds == 0 and not may_be_zero):
        raise InvalidError(f"{name} must be a positive and finite number of seconds, not {time}")
    return math.ceil(seconds * 1000)


def as_integer(number: int, name: str, least: int) -> int:
    if not isinstance(number, int) or isinstance(number, bool):
        raise TypeError(f"{name} must be an int, not {type(number).__name__}")
    if not least <= number < 2**63:
        raise InvalidError(f"{name} must be from {least} to 2**63 - 1, not {number}")
    return number


def as_list_arguments(
    prefix: Data, after: Data | None, before: Data | None, limit: int | None, *, descending: bool, keys_only: bool
) -> tuple[bytes, bytes, bytes | None, int | None, bool, bool]:
    prefix, after, before = as_bytes(prefix), None if after is None else as_bytes(after), None if before is None else as_bytes(before)
    most = None if limit is None else as_integer(limit, "limit", 0)
    return prefix, after or b"", before, most, bool(descending), bool(keys_only)


def as_scan_arguments(prefix: Data, after: Data, limit: int | None, *, keys_only: bool) -> tuple[bytes, bytes, int | None, bool]:
    return as_bytes(prefix), as_bytes(after), None if limit is None else as_integer(limit, "limit", 0), bool(keys_only)


def as_condition(if_exists: bool | None, if_value: Data | Omitted | None, if_version: int | Omitted | None) -> bool | int | bytes | None:
    # `get` returns None for a missing key, so a loop that passes on what it has read would overwrite other writers.
    if if_value is None or if_version is None:
        name = "if_value" if if_value is None else "if_version"
        advice = "to demand that the key is absent, use compare_and_set or if_exists=False; for no condition, leave the argument out"
        raise InvalidError(f"{name}=None is not a condition; {advice}")
    conditions: list[bool | int | bytes] = [] if if_exists is None else [bool(if_exists)]
    if if_value is not OMITTED:
        conditions.append(as_bytes(if_value))
    if if_version is not OMITTED:
        conditions.append(as_integer(if_version, "if_version", 0))
    if len(conditions) > 1:
        raise InvalidError("give at most one of if_exists, if_value and if_version")
    return conditions[0] if conditions else None


def as_expectation(expected: Data | None) -> bool | bytes:
    """The condition that a key has this value, or with None that it is absent."""
    return False if expected is None else as_bytes(expected)
