"""A semaphore: at most three processes run their commands at a time. One that dies frees its seat.

semaphore.py COMMAND...
"""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import ringleader


@contextmanager
def seat(db: ringleader.Client, seats: str, count: int) -> Iterator[ringleader.Lease]:
    """`seats` is a prefix with a hash tag. Work that outlasts the lease is not protected: see `lease.is_held`."""
    with db.lease(ttl=5) as lease:
        mine = f"{seats}{lease.id}"

        def sit_down(tx: ringleader.Transaction) -> bool:
            if len(tx.list(seats)) >= count:
                return False
            tx.put(mine, "", lease=lease)
            return True

        # The watch begins first, so it hears of each seat that becomes free later.
        with db.watch(prefix=seats) as changes:
            while not db.transact(sit_down):
                next(event for event in changes if event.value is None)
        try:
            yield lease
        finally:
            db.delete(mine)


if __name__ == "__main__":
    if not sys.argv[1:]:
        sys.exit(__doc__)
    with seat(ringleader.Client(), "{seats}/", 3):
        sys.exit(subprocess.call(sys.argv[1:]))
