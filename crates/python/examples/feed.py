"""A feed for each user, read in pages from the newest post on. Each user's name is a hash tag.

feed.py post USER TEXT...    adds posts
feed.py read USER            prints one page on each line
"""

import sys
from collections.abc import Iterator
from functools import partial

import ringleader


def posts_of(user: str) -> str:
    return f"feed/{{{user}}}/"


def post(user: str, text: str, tx: ringleader.Transaction) -> None:
    newest = tx.list(posts_of(user), descending=True, limit=1, keys_only=True)
    number = int(newest[0].key.rpartition(b"/")[2]) + 1 if newest else 1
    tx.put(f"{posts_of(user)}{number:012}", text)


def pages(db: ringleader.Client, user: str) -> Iterator[list[bytes]]:
    """New posts don't shift the pages, because each continues at a key."""
    oldest = None
    while page := db.list(posts_of(user), before=oldest, descending=True, limit=10):
        yield [item.value for item in page]
        oldest = page[-1].key


if __name__ == "__main__":
    db = ringleader.Client()
    match sys.argv[1:]:
        case ["post", user, *texts]:
            for text in texts:
                db.transact(partial(post, user, text))
        case ["read", user]:
            for page in pages(db, user):
                print(b" ".join(page).decode())
        case _:
            sys.exit(__doc__)
