#!/usr/bin/env python3
"""Turns a cluster's contents over at a constant live size, and fails if one of its costs keeps rising.

tests/processes/aging/run.py DHTCTL [ROUNDS]
"""

import sys
import time
from pathlib import Path

import ringleader
import turnover
from playground import Playground, disk_mib, memory_mib, metric, playground, seconds

ROUNDS = 9
LIVE_KEYS = 20_000
# Fronts read all heads this often.
IDLE_SECONDS = 30
# By how much a figure may vary, beyond a tenth of it.
NOISE = {"MiB of memory": 6, "MiB of disk": 4, "KiB/s idle": 5, "requests idle": 100, "s to restart": 0.5, "timers": 0, "keys": 0}

Costs = dict[tuple[str, str], float]


def loopback_bytes() -> int:
    return int(Path("/sys/class/net/lo/statistics/tx_bytes").read_text())


def costs(cluster: Playground, db: ringleader.Client) -> Costs:
    """Only the last node and the last viewleader restart, because that hides a leak of memory."""
    nodes, leaders = cluster.processes("storaged"), cluster.processes("viewleader")
    found: Costs = {}
    cluster.await_health()
    time.sleep(3)
    requests, sent = sum(metric(node, "storaged_requests_total") for node in nodes), loopback_bytes()
    time.sleep(IDLE_SECONDS)
    found["cluster", "KiB/s idle"] = (loopback_bytes() - sent) / 1024 / IDLE_SECONDS
    found["cluster", "requests idle"] = sum(metric(node, "storaged_requests_total") for node in nodes) - requests
    found["cluster", "timers"] = sum(metric(node, "storaged_expiring_keys") for node in nodes)
    found["cluster", "keys"] = db.count() + db.count("_etcd/")
    for process in cluster.processes():
        if process not in (nodes[-1], leaders[-1]):
            found[process["name"], "MiB of memory"] = memory_mib(process)
    for process in (nodes[0], leaders[0]):
        found[process["name"], "MiB of disk"] = disk_mib(process)
    # The engine keeps free space up to a limit. A copy has only the records.
    cluster.run("node", "compact", "n1")
    found["compacted store", "MiB of disk"] = min(disk_mib(node, "state") for node in nodes)
    for process in (nodes[-1], leaders[-1]):
        found[process["name"], "s to restart"] = cluster.restart(process)
        cluster.await_health()
    return found


def keeps_rising(figures: list[float], noise: float) -> bool:
    """Caches and logs fill during the first half of the rounds."""
    return min(figures[-2:]) > 1.1 * max(figures[: (len(figures) + 1) // 2]) + noise


def main(dhtctl: str, rounds: int) -> None:
    history: list[Costs] = []
    with (
        playground(dhtctl, "--etcd", "--memory", "64MiB", settings={"DHT_PARTITIONS": "64"}) as cluster,
        ringleader.Client(cluster.leaders, timeout=60) as db,
    ):
        cluster.run("user", "add", "anyone", "--allow", "read,write,watch,lock,operate")
        turnover.in_parallel(lambda number: db.put(f"live/{number}", turnover.VALUE), range(LIVE_KEYS))
        with db.lease(60) as lasting:
            for number in range(rounds):
                times = [f"{step.func.__name__} {seconds(step)}" for step in turnover.steps(cluster, db, lasting, f"round-{number}")]
                print(f"round {number + 1} of {rounds}: " + ", ".join(times), flush=True)
                history.append(costs(cluster, db))
    rising = []
    for who, unit in history[0]:
        figures = [round_[who, unit] for round_ in history]
        print(f"{who + ', ' + unit:>32}" + "".join(f"{figure:9.1f}" for figure in figures))
        if keeps_rising(figures, NOISE[unit]):
            rising.append(f"{who}, {unit}")
    if rising:
        sys.exit("VIOLATED: these keep rising: " + " / ".join(rising))
    print(f"no cost keeps rising in {rounds} rounds")


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    main(sys.argv[1], int(sys.argv[2]) if len(sys.argv) == 3 else ROUNDS)
