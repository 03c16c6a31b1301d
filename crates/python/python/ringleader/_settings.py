"""Where the cluster is, and who asks. The variables are those that dhtctl reads."""

import os
from collections.abc import Sequence

from . import _native
from ._values import Seconds, as_milliseconds


class BaseClient:
    """It connects with its first call, and again with the first call in a forked process."""

    def __init__(
        self,
        leaders: str | Sequence[str] | None = None,
        *,
        token: str | None = None,
        identity_dir: str | os.PathLike[str] | None = None,
        timeout: Seconds | None = None,
    ) -> None:
        """`leaders` are `HOST:PORT` of viewleaders or storage nodes. `timeout` is how long each call is retried."""
        if isinstance(leaders, str):
            leaders = [leaders]
        self._leaders = _native.find_leaders(None if leaders is None else list(leaders))
        self._token = _native.find_token() if token is None else token
        self._identity = _native.find_identity(identity_dir or None, self._leaders, has_token=self._token is not None)
        self._timeout_ms = as_milliseconds(_native.find_timeout() if timeout is None else timeout, "timeout")
        # By process ID. A lock around it could be inherited while it is held.
        self._connections: dict[int, _native.Connection] = {}

    def _connection(self) -> _native.Connection:
        process = os.getpid()
        connection = self._connections.get(process)
        if connection is None:
            connection = _native.Connection(self._leaders, self._token, self._identity, self._timeout_ms)
            connection = self._connections.setdefault(process, connection)
            # A later process may get the ID of an ancestor that has ended.
            for other in self._connections.keys() - {process}:
                self._connections.pop(other, None)
        return connection

    def _close(self) -> None:
        if connection := self._connections.pop(os.getpid(), None):
            connection.close()

    def __repr__(self) -> str:
        return f"<{type(self).__module__}.{type(self).__name__} {','.join(self._leaders)}>"
