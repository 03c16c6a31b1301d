"""What calls take and return."""

import math
from collections.abc import Iterable
from datetime import timedelta
from typing import NamedTuple, TypeAlias

from ._errors import InvalidError

Data: TypeAlias = bytes | str | bytearray | memoryview
"""A key or a value. Text is stored as UTF-8."""
Seconds: TypeAlias = float | timedelta


class Item(NamedTuple):
    key: bytes
    value: bytes
    version: int
    """Grows with each write of the key."""


class Event(NamedTuple):
    key: bytes
    value: bytes | None
    """None if the key was deleted."""
    version: int
    expired: bool
    """The key was deleted because its TTL or its lease has ended."""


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


def as_condition(if_exists: bool | None, if_value: Data | None, if_version: int | None) -> bool | int | bytes | None:
    if (if_exists is not None) + (if_value is not None) + (if_version is not None) > 1:
        raise InvalidError("give at most one of if_exists, if_value and if_version")
    if if_value is not None:
        return as_bytes(if_value)
    if if_version is not None:
        return as_integer(if_version, "if_version", 0)
    return None if if_exists is None else bool(if_exists)
