"""Where the cluster is, and who asks. The variables are those that dhtctl reads."""

import ipaddress
import os
import re
from collections.abc import Sequence
from pathlib import Path

from . import _native
from ._errors import InvalidError
from ._values import Seconds, as_milliseconds

PLAYGROUND = "127.0.0.1:39000"


def is_local(address: str) -> bool:
    host = address.rpartition(":")[0].strip("[]")
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def read(path: Path) -> str:
    try:
        return path.read_text()
    except (OSError, UnicodeError) as error:
        raise InvalidError(f"can't read {path}: {error}") from error


def find_token() -> str | None:
    if file := os.environ.get("DHT_TOKEN_FILE"):
        return read(Path(file)).strip()
    return os.environ.get("DHT_TOKEN") or None


def find_timeout() -> float:
    text = os.environ.get("DHT_TIMEOUT") or "10s"
    parts = re.fullmatch(r"(\d+(?:\.\d+)?) ?(ms|s|m|h)", text)
    if parts is None:
        raise InvalidError(f"DHT_TIMEOUT is {text}; give a number with ms, s, m or h")
    return float(parts[1]) * {"ms": 0.001, "s": 1, "m": 60, "h": 3600}[parts[2]]


def find_identity(directory: str | os.PathLike[str] | None, leaders: list[str], *, has_token: bool) -> str | None:
    """The text of user.json. Clusters that only this machine can reach are usually not encrypted."""
    if directory := directory or os.environ.get("DHT_IDENTITY_DIR"):
        file = Path(directory, "user.json")
        return read(file) if file.exists() or not has_token else None
    usual = Path(os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config"), "ringleader/identity/user.json")
    return read(usual) if not all(map(is_local, leaders)) and os.path.exists(usual) else None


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
        if leaders is None:
            if os.environ.get("DHT_CONTEXT") and not os.environ.get("DHT_LEADERS"):
                raise InvalidError("DHT_CONTEXT is only for dhtctl; set DHT_LEADERS, or give leaders")
            leaders = os.environ.get("DHT_LEADERS") or PLAYGROUND
        self._leaders = [address.strip() for address in (leaders.split(",") if isinstance(leaders, str) else leaders)]
        self._token = find_token() if token is None else token
        self._identity = find_identity(identity_dir, self._leaders, has_token=self._token is not None)
        self._timeout_ms = as_milliseconds(find_timeout() if timeout is None else timeout, "timeout")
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
