"""A registry of services, and a local cache of it.

registry.py register NAME ADDRESS    keeps the service registered while this process lives
registry.py follow                   prints all services whenever they change
"""

import sys
import time
from collections.abc import Iterator

import ringleader

SERVICES = b"services/"


def register(db: ringleader.Client, name: bytes, address: bytes) -> None:
    while True:
        try:
            with db.lease(ttl=3) as lease:
                db.put(SERVICES + name, address, lease=lease)
                lease.wait_lost()
        except (ringleader.LostError, ringleader.UnavailableError, ringleader.UnknownOutcomeError):
            time.sleep(1)


def follow(db: ringleader.Client) -> Iterator[dict[bytes, bytes]]:
    with db.cache(SERVICES) as cache:
        yield cache.copy()
        while cache.wait():
            yield cache.copy()


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["register", name, address]:
            register(ringleader.Client(), name.encode(), address.encode())
        case ["follow"]:
            for services in follow(ringleader.Client()):
                print(*(f"{key.removeprefix(SERVICES).decode()}={value.decode()}" for key, value in sorted(services.items())), flush=True)
        case _:
            sys.exit(__doc__)
