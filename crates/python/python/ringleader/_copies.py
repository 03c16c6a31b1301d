"""The parts of snapshots and caches that never wait, and so are the same with and without asyncio."""

from . import _native
from ._settings import BaseClient
from ._transactions import for_keys
from ._values import Data, as_bytes


class BaseSnapshot:
    def __init__(self, client: BaseClient, prefix: Data) -> None:
        self._client, self._prefix = client, as_bytes(prefix)
        self._opened: tuple[_native.Snapshot, _native.Connection] | None = None
        self._cursor: str | None = None

    def _note_opened(self, snapshot: _native.Snapshot, connection: _native.Connection) -> None:
        self._opened, self._cursor = (snapshot, connection), snapshot.cursor()

    def _snapshot(self) -> _native.Snapshot:
        for_keys(self._client)
        if self._opened is None:
            raise RuntimeError("the snapshot is not open; use it in its `with` block")
        return self._opened[0]

    def _or_own(self, prefix: Data | None) -> bytes:
        return self._prefix if prefix is None else as_bytes(prefix)

    @property
    def cursor(self) -> str:
        """A watch of the same prefix `after` it reports each later change."""
        if self._cursor is None:
            raise RuntimeError("the snapshot has not been opened; enter its `with` block")
        return self._cursor


class BaseCache:
    def __init__(self, client: BaseClient, prefix: Data) -> None:
        self._client, self._prefix = client, as_bytes(prefix)
        self._opened: tuple[_native.Cache, _native.Connection] | None = None

    def _cache(self) -> _native.Cache:
        if self._opened is None:
            raise RuntimeError("the cache has not been loaded; await it, or enter its `with` block")
        return self._opened[0]

    def get(self, key: Data) -> bytes | None:
        """The value of a whole key, including the prefix."""
        return self._cache().get(as_bytes(key))

    def copy(self) -> dict[bytes, bytes]:
        """All keys with their values. Use it to read keys that belong together."""
        return self._cache().copy()

    @property
    def is_current(self) -> bool:
        """Whether it shows the present. If it doesn't, that is noticed within about five seconds."""
        return self._opened is not None and self._cache().is_current()

    def close(self) -> None:
        """Ends all waits, also in another thread or task."""
        if self._opened is not None:
            self._cache().close()
