"""Compares this package with Python's clients of etcd, at etcd: speed.py DHTCTL. docs/reference/benchmarks.md has the method."""

import asyncio
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack

import aetcd
import grpc
import ringleader
import ringleader.asyncio
from aetcd import rpc

SECONDS, ROUNDS, TASKS = 3, 3, 64
KEYS, VALUE = [b"key/%d" % number for number in range(1000)], bytes(100)
LEADERS, ETCD_PORT = "127.0.0.1:15000", 16000


def blocking_rate(call):
    end, count = time.monotonic() + SECONDS, 0
    while time.monotonic() < end:
        call(random.choice(KEYS))
        count += 1
    return count / SECONDS


async def rate_of_tasks(client, operation):
    async def task():
        count = 0
        while time.monotonic() < end:
            key = random.choice(KEYS)
            await (client.put(key, VALUE) if operation == "put" else client.get(key))
            count += 1
        return count

    async with client:
        end = time.monotonic() + SECONDS
        return sum(await asyncio.gather(*(task() for _ in range(TASKS)))) / SECONDS


def start(stack, directory):
    def run(line):
        process = stack.enter_context(subprocess.Popen(line.split(), cwd=directory, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
        stack.callback(process.terminate)

    run(f"{os.path.realpath(sys.argv[1])} playground --port-base 15000 --data-dir cluster")
    peers = [f"http://127.0.0.1:{ETCD_PORT + 10 + number}" for number in range(3)]
    members = ",".join(f"e{number}={peer}" for number, peer in enumerate(peers))
    for number, peer in enumerate(peers):
        url = f"http://127.0.0.1:{ETCD_PORT + number}"
        urls = f"--listen-client-urls {url} --advertise-client-urls {url} --listen-peer-urls {peer} --initial-advertise-peer-urls {peer}"
        run(f"etcd --name e{number} --initial-cluster {members} {urls}")
    time.sleep(8)


def etcds_leader():
    for port in range(ETCD_PORT, ETCD_PORT + 3):
        status = rpc.MaintenanceStub(grpc.insecure_channel(f"127.0.0.1:{port}")).Status(rpc.StatusRequest())
        if status.leader == status.header.member_id:
            return port
    sys.exit("etcd has no leader")


def main():
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        start(stack, directory)
        port = etcds_leader()
        db, kv = ringleader.Client(LEADERS), rpc.KVStub(grpc.insecure_channel(f"127.0.0.1:{port}"))

        def with_tasks(operation):
            return (
                lambda: asyncio.run(rate_of_tasks(ringleader.asyncio.Client(LEADERS), operation)),
                lambda: asyncio.run(rate_of_tasks(aetcd.Client("127.0.0.1", port), operation)),
            )

        loads = {
            f"puts, {TASKS} tasks": with_tasks("put"),
            f"gets, {TASKS} tasks": with_tasks("get"),
            "puts, one blocking client": (
                lambda: blocking_rate(lambda key: db.put(key, VALUE)),
                lambda: blocking_rate(lambda key: kv.Put(rpc.PutRequest(key=key, value=VALUE))),
            ),
            "gets, one blocking client": (
                lambda: blocking_rate(db.get),
                lambda: blocking_rate(lambda key: kv.Range(rpc.RangeRequest(key=key))),
            ),
        }
        print("| Per second | Ringleader | etcd | ratio |\n| --- | --- | --- | --- |")
        for name, measures in loads.items():
            rounds = [[measure() for measure in measures] for _ in range(ROUNDS)]
            ours, theirs = map(statistics.median, zip(*rounds, strict=True))
            ratios = sorted(own / of_etcd for own, of_etcd in rounds)
            ratio = f"**{statistics.median(ratios):.2f}** ({ratios[0]:.2f}–{ratios[-1]:.2f})"
            print(f"| {name} | {ours:,.0f} | {theirs:,.0f} | {ratio} |", flush=True)
    version = subprocess.check_output(["etcd", "--version"], text=True).split()[2]
    print(f"\n- etcd: version {version}, three members")


if __name__ == "__main__":
    main()
