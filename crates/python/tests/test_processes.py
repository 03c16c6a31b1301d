import multiprocessing
import random
import signal
import time
from contextlib import suppress

import pytest
import ringleader
from conftest import playground, until

ACCOUNTS = [f"account/{number}" for number in range(8)]
WORKERS = 4


def test_a_child_has_its_own_client_and_leaves_the_parents_lock_alone(cluster, key):
    script = cluster.script(f"""
        import os, sys, warnings
        warnings.simplefilter("ignore", DeprecationWarning)
        with db.lock({key.decode()!r}) as lock, db.watch({key!r}) as watch:
            db.incr({key!r})
            if os.fork() == 0:
                for inherited in lambda: lock.token, lambda: next(watch), lambda: db.put("k", "v", fence=lock):
                    try:
                        inherited()
                    except ringleader.ForkError:
                        db.incr({key!r})
                sys.exit()
            assert os.wait()[1] == 0
            print(db.incr({key!r}), lock.wait_lost(0.3), [next(watch).value for _ in range(5)][-1])
    """)
    assert script.communicate() == ("5 False b'5'\n", "")


def test_ctrl_c_interrupts_each_wait(cluster, db, key):
    name = key.decode()
    # A program that a shell has started in the background ignores that signal.
    as_on_a_terminal = "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)"
    with db.lock(name):
        for wait in f"next(db.watch({name!r}))", f"db.lock({name!r}, ttl=600).__enter__()":
            script = cluster.script(f"{as_on_a_terminal}; print(flush=True); {wait}")
            script.stdout.readline()
            time.sleep(0.5)
            script.send_signal(signal.SIGINT)
            assert script.communicate(timeout=10)[1].endswith("KeyboardInterrupt\n")


def test_the_interpreter_exits_with_open_watches(cluster, key):
    script = cluster.script(f"""
        import threading, time
        def write():
            while True:
                db.incr({key!r})
        unread = db.watch({key!r}).__enter__()
        for work in write, lambda: list(db.watch({key!r})), lambda: list(db.watch("quiet")):
            threading.Thread(target=work, daemon=True).start()
        time.sleep(0.5)
    """)
    assert script.communicate(timeout=20) == ("", "") and script.returncode == 0


def work(db, number, stop, results):
    """Counts its transfers, and its turns with the lock."""
    done, taken = 0, 0

    def transfer(tx):
        source, target = random.sample(ACCOUNTS, 2)
        balances = [int(value) for value in tx.get_many([source, target])]
        amount = random.randint(0, balances[0])
        tx.put(source, str(balances[0] - amount))
        tx.put(target, str(balances[1] + amount))
        tx.incr(f"transfers/{number}")

    while not stop.is_set():
        db.transact(transfer)
        done += 1
        with suppress(ringleader.LostError), db.lock("turns") as lock:
            # Without the lock, two workers would write the same number.
            db.put("turns", str(int(db.get("turns")) + 1), fence=lock)
            taken += 1
    results.put((number, done, taken))


def test_forked_workers_lose_nothing_while_servers_are_killed(tmp_path):
    with playground(tmp_path, 18000) as cluster:
        db = ringleader.Client(cluster.leaders, timeout=60)
        db.transact(lambda tx: [tx.put(name, "100") for name in ACCOUNTS])
        db.put("turns", "0")
        fork = multiprocessing.get_context("fork")
        stop, results = fork.Event(), fork.Queue()
        with db.watch("turns") as turns, db.watch(prefix="transfers/") as transfers:
            workers = [fork.Process(target=work, args=(db, number, stop, results), daemon=True) for number in range(WORKERS)]
            for worker in workers:
                worker.start()
            for kill in cluster.kill_a_node, cluster.kill_the_leading_viewleader, stop.set:
                goal = int(db.get("turns")) + 30
                until(lambda goal=goal: sum(map(int, db.get_many(ACCOUNTS))) != 800 or int(db.get("turns")) >= goal)
                assert sum(map(int, db.get_many(ACCOUNTS))) == 800
                kill()
            counts = sorted(results.get(timeout=30) for _ in workers)

            all_turns = sum(taken for _, _, taken in counts)
            assert int(db.get("turns")) == all_turns
            assert [int(turns.next(30).value) for _ in range(all_turns)] == list(range(1, all_turns + 1))
            events = [transfers.next(30) for _ in range(sum(done for _, done, _ in counts))]
            for number, done, _ in counts:
                name = b"transfers/%d" % number
                assert [int(event.value) for event in events if event.key == name] == list(range(1, done + 1))
                assert int(db.get(name)) == done
        assert sum(map(int, db.get_many(ACCOUNTS))) == 800


def test_greenlets_run_while_one_waits(cluster, key):
    script = cluster.script(f"""
        from gevent import monkey; monkey.patch_all()
        import gevent, time
        def request():
            with db.lock({key.decode()!r}):
                time.sleep(0.01)
                db.incr({key!r})
        with db.watch({key!r}) as watch:
            requests = [gevent.spawn(request) for _ in range(5)]
            print([int(next(watch).value) for _ in requests], watch.next(0.01))
            gevent.joinall(requests, raise_error=True)
            with gevent.Timeout(0.01, False):
                next(watch)
    """)
    assert script.communicate(timeout=60) == ("[1, 2, 3, 4, 5] None\n", "")


def test_a_traceback_does_not_show_the_message_of_a_panic(cluster):
    script = cluster.script("""
        import traceback
        [panic] = [kind for kind in BaseException.__subclasses__() if kind.__name__ == "PanicException"]
        error = panic("a stored value")
        print(repr(error), *traceback.format_exception(error))
    """)
    output, _ = script.communicate()
    assert "has met a bug" in output and "a stored value" not in output


@pytest.mark.parametrize("patch", ["eventlet.monkey_patch()", ""])
def test_green_threads_of_eventlet_run_while_one_waits(cluster, key, patch):
    script = cluster.script(f"""
        import eventlet; {patch}
        def request():
            with db.lock({key.decode()!r}):
                eventlet.sleep(0.01)
                db.incr({key!r})
        with db.watch({key!r}) as watch:
            pool = eventlet.GreenPool()
            requests = [start(request) for start in [pool.spawn, pool.spawn_n] * 2]
            print([int(next(watch).value) for _ in requests], watch.next(0.01))
            pool.waitall()
            with eventlet.Timeout(0.01, False):
                next(watch)
    """)
    try:
        printed, errors = script.communicate(timeout=60)
    finally:
        script.kill()
    assert (printed, script.returncode) == ("[1, 2, 3, 4] None\n", 0), errors
