#!/usr/bin/env python3
"""Measures what a request costs with 3, 10 and 30 storage nodes. Prints a table for docs/reference/benchmarks.md."""

import argparse
import json
import pathlib
import statistics
import subprocess
import sys
import tempfile
import time

sys.path.append(str(pathlib.Path(__file__).resolve().parent.parent / "upgrade"))
from run import TOP, program_of

WORKLOADS = ("put", "get")
CLIENTS = 1020
READY_MAX_S = 120

# For each workload: requests per second, and the servers' CPU time for one in microseconds.
Figures = dict[str, tuple[float, float]]


def measure(program: pathlib.Path, nodes: int, seconds: int) -> Figures:
    with tempfile.TemporaryDirectory() as directory:
        start = [str(program), "playground", "--data-dir", directory, "--storage", str(nodes)]
        with subprocess.Popen(start, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as playground:
            try:
                cluster = ["--cluster-file", f"{directory}/cluster.json", "--leaders", await_cluster(program, pathlib.Path(directory))]
                return {workload: bench(program, workload, seconds, cluster) for workload in WORKLOADS}
            finally:
                playground.terminate()


def await_cluster(program: pathlib.Path, directory: pathlib.Path) -> str:
    """Returns the addresses of the viewleaders."""
    end = time.monotonic() + READY_MAX_S
    while time.monotonic() < end:
        time.sleep(0.3)
        if (directory / "cluster.json").exists():
            processes = json.loads((directory / "cluster.json").read_text())["processes"]
            leaders = ",".join(it["grpc"] for it in processes if it["role"] == "viewleader")
            status = subprocess.run([program, "status", "--leaders", leaders], capture_output=True, text=True, check=False)
            if status.stdout.startswith("Everything is all right"):
                return leaders
    raise TimeoutError(f"the playground is not ready after {READY_MAX_S} s")


def bench(program: pathlib.Path, workload: str, seconds: int, cluster: list[str]) -> tuple[float, float]:
    command = [str(program), "bench", workload, "--clients", str(CLIENTS), "--seconds", str(seconds), "--output", "json", *cluster]
    result = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
    return result["per_second"], result["servers_processor_us_per_operation"]


def row(nodes: int, workload: str, rounds: list[list[Figures]]) -> str:
    """Each round has the figures of the present program, and then those of the earlier one, if there is one."""
    speed, cpu_us = (statistics.median(it[0][workload][figure] for it in rounds) for figure in (0, 1))
    text = f"| {nodes} | {workload} | {speed:.0f} | {cpu_us:.1f} |"
    ratios = sorted(new[workload][0] / old[workload][0] for new, *earlier in rounds for old in earlier)
    return f"{text} {statistics.median(ratios):.2f} ({ratios[0]:.2f}–{ratios[-1]:.2f}) |" if ratios else text


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", nargs="?", help="an earlier dhtctl to compare with, or the commit, branch or tag to build it from")
    parser.add_argument("new", nargs="?", default=TOP / "target/release/dhtctl", help="the present one")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=4, help="for each workload")
    arguments = parser.parse_args()
    programs = [program_of(str(it)) for it in (arguments.new, arguments.old) if it]
    columns = ["Nodes", "Request", "Per second", "CPU time (µs)"] + ["Ratio to the earlier program"] * bool(arguments.old)
    print(f"| {' | '.join(columns)} |\n|{' --- |' * len(columns)}")
    for nodes in (3, 10, 30):
        rounds = [[measure(program, nodes, arguments.seconds) for program in programs] for _ in range(arguments.rounds)]
        print("\n".join(row(nodes, workload, rounds) for workload in WORKLOADS), flush=True)


if __name__ == "__main__":
    main()
