"""A unique index: no two users have the same address. It needs no hash tag, because it reads single keys.

unique_index.py USER ADDRESS...    gives the user each address in turn, if that is free
"""

import sys
from functools import partial

import ringleader


class TakenError(Exception):
    pass


def set_address(user: bytes, address: bytes, tx: ringleader.Transaction) -> None:
    old, owner = tx.get_many([b"users/" + user, b"addresses/" + address])
    if owner is not None and owner != user:
        raise TakenError(f"{address.decode()} belongs to {owner.decode()}")
    if old is not None:
        tx.delete(b"addresses/" + old)
    tx.put(b"addresses/" + address, user)
    tx.put(b"users/" + user, address)


if __name__ == "__main__":
    match sys.argv[1:]:
        case [user, *addresses] if addresses:
            db = ringleader.Client()
            for address in addresses:
                try:
                    db.transact(partial(set_address, user.encode(), address.encode()))
                except TakenError as taken:
                    print(taken)
        case _:
            sys.exit(__doc__)
