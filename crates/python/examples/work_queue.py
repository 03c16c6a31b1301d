"""A work queue. If a worker dies, another one takes its job. Each job's result is stored exactly once.

work_queue.py add JOB...    adds jobs
work_queue.py work          does the oldest free job, again and again
"""

import sys
import time
from contextlib import suppress
from functools import partial

import ringleader

QUEUE = b"{jobs}/"
LAST, TODO, CLAIMS = QUEUE + b"last", QUEUE + b"todo/", QUEUE + b"claims/"
RESULTS = b"results/"


def add(job: bytes, tx: ringleader.Transaction) -> None:
    number = int(tx.get(LAST) or 0) + 1
    tx.put(LAST, str(number))
    tx.put(TODO + b"%012d" % number, job)


def claim(lease: ringleader.Lease, tx: ringleader.Transaction) -> tuple[bytes, bytes] | None:
    claimed = {item.key.removeprefix(CLAIMS) for item in tx.list(CLAIMS)}
    for item in tx.list(TODO, limit=len(claimed) + 1):
        number = item.key.removeprefix(TODO)
        if number not in claimed:
            tx.put(CLAIMS + number, str(lease.id), lease=lease)
            return number, item.value
    return None


def finish(lease: ringleader.Lease, number: bytes, result: bytes, tx: ringleader.Transaction) -> bool:
    if tx.get(CLAIMS + number) != b"%d" % lease.id:
        return False  # The claim has ended with its lease.
    tx.delete(CLAIMS + number)
    tx.delete(TODO + number)
    tx.put(RESULTS + number, result)
    return True


def work(db: ringleader.Client, lease: ringleader.Lease) -> None:
    while True:
        # The watch begins first, so it hears of each job that the claim has not seen.
        with db.watch(prefix=QUEUE) as changes:
            if not (claimed := db.transact(partial(claim, lease))):
                changes.next()
                continue
        number, job = claimed
        time.sleep(0.05)  # the work
        if db.transact(partial(finish, lease, number, job.upper())):
            print(job.decode(), flush=True)


if __name__ == "__main__":
    db = ringleader.Client()
    match sys.argv[1:]:
        case ["add", *jobs]:
            for job in jobs:
                db.transact(partial(add, job.encode()))
        case ["work"]:
            while True:
                # The end of the lease frees the job, whatever has become of it.
                with suppress(ringleader.LostError, ringleader.ConflictError, ringleader.UnknownOutcomeError), db.lease(ttl=3) as lease:
                    work(db, lease)
        case _:
            sys.exit(__doc__)
