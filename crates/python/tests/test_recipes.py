"""The recipes in Python and in Rust, each with several processes, while a node is killed."""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from itertools import accumulate
from pathlib import Path

import pytest
import ringleader
from conftest import DHTCTL, playground, until

EXAMPLES = Path(os.environ["CHECKOUT"]) / "crates/python/examples"
JOBS = [f"job{number}" for number in range(60)]
POSTERS = ["a", "b", "c"]


class Programs:
    def __init__(self, cluster, stack):
        self.cluster, self.stack, self.count = cluster, stack, 0

    def start(self, name, *arguments):
        """`cargo test --workspace` builds the ones in Rust."""
        program = [sys.executable, EXAMPLES / name] if name.endswith(".py") else [Path(DHTCTL).parent / "examples" / name]
        self.count += 1
        path = self.cluster.directory / f"output{self.count}"
        with path.open("w") as output:
            process = subprocess.Popen([*program, *arguments], env=os.environ | self.cluster.variables, stdout=output)
        process.lines = lambda: path.read_text().splitlines()
        self.stack.callback(lambda: (process.kill(), process.wait()))
        return process


def succeed(processes):
    assert [process.wait(120) for process in processes] == [0] * len(processes)


@contextmanager
def stopped(processes):
    """So that they are in the middle of their work when the node is killed."""
    for process in processes:
        process.send_signal(signal.SIGSTOP)
    yield
    for process in processes:
        process.send_signal(signal.SIGCONT)


def registry(start, _):
    followers = [start(name, "follow") for name in ("registry.py", "registry")]

    def all_show(line):
        until(lambda: all(follower.lines()[-1:] == [line] for follower in followers))

    first, _second = start("registry.py", "register", "a", "1"), start("registry", "register", "b", "2")
    all_show("a=1 b=2")
    yield
    first.kill()
    start("registry", "register", "c", "3")
    all_show("b=2 c=3")


def work_queue(start, db):
    workers = [start(name, "work") for name in ("work_queue.py", "work_queue", "work_queue.py", "work_queue")]
    adders = [start("work_queue.py", "add", *JOBS[:20]), start("work_queue", "add", *JOBS[20:40])]
    until(lambda: db.count("results/"))
    yield
    workers[0].kill()
    succeed([*adders, start("work_queue.py", "add", *JOBS[40:])])
    until(lambda: not db.list("{jobs}/todo/"))
    assert sorted(item.value.decode().lower() for item in db.list("results/")) == sorted(JOBS)
    finished = [job for worker in workers for job in worker.lines()]
    assert len(finished) == len(set(finished))
    assert [worker.poll() for worker in workers[1:]] == [None] * 3


def semaphore(start, db):
    # Each notes when it comes and goes, and stays until a key says that the node is killed.
    command = f"{DHTCTL} incr inside; until {DHTCTL} getr killed >/dev/null 2>&1; do sleep 0.2; done; {DHTCTL} incr inside -1"
    with db.watch("inside") as inside:
        guests = [start("semaphore.py", "sh", "-c", command) for _ in range(8)]
        until(lambda: db.get("inside") == b"3")
        yield
        db.put("killed", "")
        succeed(guests)
        assert max(int(inside.next(10).value) for _ in range(16)) == 3


def unique_index(start, db):
    addresses = [f"{number % 4}@example.org" for number in accumulate(range(150))]
    users = [start("unique_index.py", f"user{user}", *addresses[user:]) for user in range(3)]
    until(lambda: db.count("users/"))
    yield users
    succeed(users)
    by_user = {item.key.removeprefix(b"users/"): item.value for item in db.list("users/")}
    assert len(by_user) == 3
    assert {item.value: item.key.removeprefix(b"addresses/") for item in db.list("addresses/")} == by_user


def feed(start, db):
    posters = [start("feed.py", "post", "ann", *(f"{poster}{number:02}" for number in range(75))) for poster in POSTERS]
    until(lambda: db.count("feed/{ann}/"))
    yield posters
    succeed(posters)
    succeed([reader := start("feed.py", "read", "ann")])
    pages = [line.split() for line in reader.lines()]
    assert [len(page) for page in pages] == [10] * 22 + [5]
    for poster in POSTERS:
        assert [text for page in pages for text in page if text[0] == poster] == [f"{poster}{number:02}" for number in range(74, -1, -1)]


def test_the_recipes_work_through_the_kill_of_a_node(tmp_path):
    """Each recipe begins, yields the processes to stop until the kill, and checks its results."""
    with playground(tmp_path, 19000, "--leaders", "1") as cluster, ExitStack() as stack:
        db = stack.enter_context(ringleader.Client(cluster.leaders))
        start = Programs(cluster, stack).start
        recipes = [recipe(start, db) for recipe in (registry, semaphore, unique_index, feed, work_queue)]
        # They all continue right after the kill: a call ends with its timeout, also if its process was stopped.
        with ExitStack() as pause:
            for recipe in recipes:
                pause.enter_context(stopped(next(recipe) or []))
            cluster.kill_the_primary_of("{jobs}/")
        for recipe in recipes:
            with pytest.raises(StopIteration):
                next(recipe)
