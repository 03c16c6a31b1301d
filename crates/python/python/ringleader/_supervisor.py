"""Runs a command until its parent ends, even by SIGKILL: `python -I _supervisor.py PARENT COMMAND...`.

It looks at its parent, and not at a pipe, because the parent's forks would keep a pipe open."""

import os
import signal
import subprocess
import sys
from contextlib import suppress

LOOK_EVERY_SECONDS = 0.1


def supervise(parent: int, command: list[str]) -> int:
    stops: list[int] = []
    for stop in (signal.SIGINT, signal.SIGTERM):
        signal.signal(stop, lambda number, _: stops.append(number))
    with subprocess.Popen(command) as child:
        while os.getppid() == parent and not stops:
            with suppress(subprocess.TimeoutExpired):
                return child.wait(LOOK_EVERY_SECONDS)
        child.terminate()
        return child.wait()


if __name__ == "__main__":
    sys.exit(supervise(int(sys.argv[1]), sys.argv[2:]))
