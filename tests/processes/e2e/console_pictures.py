#!/usr/bin/env python3
"""Takes pictures of the viewleaders' web console in several scenes, with invented clusters instead of servers.

    tests/processes/e2e/console_pictures.py              docs/console.png, the picture in the README
    tests/processes/e2e/console_pictures.py all DIR      every scene into DIR, or those named after it: desktop, phone, light and dark
    tests/processes/e2e/console_pictures.py serve SCENE  serves a scene until Ctrl-C, to work on the page

Needs Python, and Chromium with its driver (Debian: chromium, chromium-driver). The first command also needs pngquant.
"""

import base64
import json
import os
import random
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import chain
from pathlib import Path

TOP = Path(__file__).resolve().parents[3]
PAGE = TOP / "crates/viewleader/src/console/page"
TYPES = {".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}
# As strict as the server's.
POLICY = ("default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
          "require-trusted-types-for 'script'")
PARTITION_BYTES = 655_500


# ------------------------------------------------------------------------------------------------ clusters

def verdict(level, sentence, meaning, advice, command="", afterwards=""):
    return dict(level=level, sentence=sentence, meaning=meaning, advice=advice, command=command, afterwards=afterwards)


FINE = verdict("fine", "Everything is all right.", "Every key can be read and written, and is stored on 3 nodes.",
               "Nothing to do.", "", "Any one storage node and any one viewleader may fail without harm.")


def node(number, zone, address, **changes):
    return dict(id=number, address=f"{address}:38000", zone=zone, weight=100, alive=True, duty="active", arriving=0,
                low_space=False, silent_since=None, requests=15_800 + 37 * number, room_bytes=(310 - 7 * (number % 40)) << 30) | changes


def traffic(now, dip=None):
    dice, seconds = random.Random(7), []
    for age in range(59, -1, -1):
        slow = 7 if dip is not None and age == dip else 1
        seconds.append(dict(second=now // 1000 - age, reads=dice.randint(37_300, 38_900), writes=dice.randint(9_200, 9_700),
                            p50_us=dice.randint(490, 540), p99_us=dice.randint(2_500, 2_950) * slow))
    return seconds


def cluster(nodes, partitions, epoch, history=(), **changes):
    """A viewleader's first message."""
    now = int(time.time() * 1000)
    held, led = Counter(chain.from_iterable(partitions)), Counter(replicas[0] for replicas in partitions)
    for one in nodes:
        count = held[one["id"]]
        one |= dict(partitions=count, primaries=led[one["id"]], keys=round(count * 156.3), bytes=count * PARTITION_BYTES)
        if not one["alive"]:
            one["room_bytes"] = None
    past = [dict(first=e, last=last, at=now - ago, text=text, trouble="died" in text) for e, last, ago, text in history]
    dip = next((entry["at"] for entry in past if entry["trouble"]), None)
    return dict(
        all=True, time=now, cluster="7b89e2a49735d5cee60a1c9cb0997c43", epoch=epoch, replication=3, verdict=FINE, stuck=[],
        viewleaders=[dict(id=i, name=f"v{i}", address=f"10.0.{i}.1:39000", http=f"10.0.{i}.1:39080",
                          role="leader" if i == 1 else "follower", term=4, applied=1207) for i in (1, 2, 3)],
        nodes=nodes, partitions=partitions, history=past, traffic=traffic(now, dip and (now - dip) // 1000),
        locks=dict(held=3, shown=[
            dict(name="jobs", client="ann", token=7, waiting=["bob", "eve"], waiting_count=2, lease_ends=now + 27_000),
            dict(name="nightly", client="backup-2", token=12, waiting=[], waiting_count=0, lease_ends=now + 55_000),
            dict(name="boss", client="host1", token=9, waiting=["host2"], waiting_count=1, lease_ends=None)]),
        leases=4) | {"from": "v1"} | changes


DAY = 86_400_000
BEGIN = [(41, 41, 2 * DAY, "256 partitions were placed on n1, n2 and n3"), (1, 3, 2 * DAY, "n1, n2 and n3 joined")]
ORDERS = [[1, 2, 3], [2, 1, 3], [3, 1, 2], [1, 3, 2], [2, 3, 1], [3, 2, 1]]


def three():
    return [node(1, "a", "10.0.1.2"), node(2, "b", "10.0.2.2"), node(3, "c", "10.0.3.2")]


def healthy():
    return cluster(three(), [ORDERS[i % 6] for i in range(256)], 41, BEGIN)


def without(replicas, dead):
    """The dead node comes last."""
    return [i for i in replicas if i != dead] + [dead]


def dead():
    nodes = three()
    nodes[2] |= dict(alive=False, silent_since=int(time.time() * 1000) - 14_000)
    history = [(42, 42, 14_000, "n3 died; n1 and n2 took over 85 partitions in 19 ms"), *BEGIN]
    said = verdict("care", "n3 is dead. Nothing is lost.", "Users notice nothing. If another node fails now, reads and writes stop.",
                   "Start n3 again on 10.0.3.2:", "sudo systemctl restart storaged",
                   "Or add a storage node, and then let it take over: dhtctl node remove n3")
    return cluster(nodes, [without(ORDERS[i % 6], 3) for i in range(256)], 42, history, verdict=said)


def replacing(done=162):
    nodes = three() + [node(4, "c", "10.0.3.3", arriving=256 - done)]
    nodes[2] |= dict(alive=False, duty="removed", silent_since=int(time.time() * 1000) - 31_000)
    partitions = [without(ORDERS[i % 6], 3) for i in range(256)]
    for i in range(done):
        partitions[i] = [4, *partitions[i][:2]] if i % 3 == 2 else [*partitions[i][:2], 4]
    history = [(45, 44 + done, 9_000, f"{done} replicas moved to n4 in 8 s"), (44, 44, 9_000, "n3 is given up: other nodes take over all replicas"),
               (43, 43, 13_000, "n4 joined"), (42, 42, 31_000, "n3 died; n1 and n2 took over 85 partitions in 19 ms"), *BEGIN]
    said = verdict("care", "n3 is being replaced.", f"Users notice nothing. {done} of 256 partitions have all 3 replicas again.",
                   "Nothing to do. To watch it in a terminal:", "dhtctl rebalance status --watch")
    return cluster(nodes, partitions, 44 + done, history, verdict=said)


def no_majority():
    said = verdict("bad", "The viewleaders have no majority.", "Reads and writes go on. But if a storage node fails now, no other "
                   "takes over, and locks and leases can't change.", "Start v1 again on 10.0.1.1:", "sudo systemctl restart viewleader",
                   "2 of 3 viewleaders are enough.")
    message = healthy()
    for member in message["viewleaders"]:
        member["role"] = "follower" if member["id"] == 2 else "unreachable"
    return message | {"from": "v2", "verdict": said, "traffic": [], "alone_since": message["time"] - 12_000,
                      "nodes": [one | dict(keys=None, bytes=None, room_bytes=None, requests=None) for one in message["nodes"]]}


def outage():
    message = dead()
    message["nodes"][1] |= dict(alive=False, silent_since=int(time.time() * 1000) - 4_000)
    message["history"].insert(0, dict(first=43, last=43, at=message["time"] - 4_000, trouble=True,
                                      text="n2 died; 256 partitions have lost their majority"))
    message["verdict"] = verdict("bad", "No key can be read or written.", "n2 and n3 are dead. Everything acknowledged is still on "
                                 "their disks.", "Start one of them again, n2 on 10.0.2.2:", "sudo systemctl restart storaged",
                                 "Only if their disks are lost: dhtctl recover")
    return message


def draining():
    nodes = three() + [node(4, "d", "10.0.4.2", duty="cordoned", weight=50), node(5, "e", "10.0.5.2", low_space=True)]
    nodes[0]["duty"] = "draining"
    partitions = [[1 + (i + k) % 5 for k in range(3)] for i in range(256)]
    said = verdict("care", "The disk of n5 is nearly full.", "It takes no new values. Other replicas do, so users notice nothing.",
                   "Free some space on 10.0.5.2, or add a storage node on another machine:", "sudo systemctl start storaged")
    message = cluster(nodes, partitions, 77, BEGIN, verdict=said, stuck=["p17 is waiting for a new primary, because n9 is dead"])
    message["locks"] = dict(held=1204, shown=[dict(name="<img src=x onerror=alert(1)>", client="x" * 255, token=1, waiting_count=1000,
                                                   waiting=["a", "b", "c"], lease_ends=message["time"] + 9_000)])
    return message


def many():
    nodes = [node(i + 1, "eu-1" + "abc"[i % 3], f"10.0.{i % 3 + 1}.{i // 3 + 2}", requests=158) for i in range(300)]
    nodes[116] |= dict(alive=False, silent_since=int(time.time() * 1000) - 8_000)
    place = lambda partition, zone: 1 + zone + 3 * ((((partition + 7) * (40_503 + 2 * zone)) & 0xFFFFFFFF) >> 9) % 300
    partitions = []
    for i in range(65_536):
        replicas = [(place(i, (i + k) % 3) - 1) % 300 + 1 for k in range(3)]
        partitions.append(without(replicas, 117) if 117 in replicas else replicas)
    said = verdict("care", "n117 is dead. Nothing is lost.", "Users notice nothing. If another node fails now, some keys can't be read or written.",
                   "Start n117 again on 10.0.3.40:", "sudo systemctl restart storaged",
                   "Otherwise other nodes take over in 10 min. If it won't come back, replace it now: dhtctl node remove n117")
    count = sum(117 in replicas for replicas in partitions)
    history = [(42, 42, 8_000, f"n117 died; 171 nodes took over {count // 3} partitions in 24 ms"),
               (41, 41, 2 * DAY, "65,536 partitions were placed on 300 nodes"), (1, 40, 2 * DAY, "300 nodes joined")]
    return cluster(nodes, partitions, 42, history, verdict=said)


def long_zones():
    zones = [f"europe-west3-frankfurt-datacenter-{letter}" for letter in "abc"]
    nodes = [node(i + 1, zones[i % 3], f"10.0.{i % 3 + 1}.{i // 3 + 2}", requests=1_500 + 7 * i) for i in range(30)]
    nodes[21] |= dict(low_space=True, room_bytes=0)
    dice = random.Random(3)
    partitions = [[1 + (i + k) % 3 + 3 * dice.randrange(10) for k in range(3)] for i in range(4096)]
    history = [(41, 41, 2 * DAY, "4,096 partitions were placed on 30 nodes"), (1, 40, 2 * DAY, "30 nodes joined")]
    return cluster(nodes, partitions, 41, history)


def in_zones(zones: list[str]) -> dict:
    """Nine nodes, which share the ring's lanes."""
    nodes = [node(i + 1, zones[i % len(zones)], f"10.0.1.{i + 2}") for i in range(9)]
    return cluster(nodes, [[1 + (i + k) % 9 for k in range(3)] for i in range(256)], 41, BEGIN)


def similar_zones() -> dict:
    return in_zones(["eu-central-1a", "eu-central-1b", "us-east-1a"])


def long_words() -> dict:
    """Names without a place to break them, and a long command."""
    zones = [f"frankfurtammaindatacenternumberthreesecondfloorroom{letter}behindtheheavydoor" for letter in "abc"]
    message = in_zones(zones)
    for one in message["nodes"][::3]:
        one |= dict(alive=False, silent_since=message["time"] - 14_000)
    message["partitions"] = [sorted(replicas, key=lambda i: i % 3 == 1) for replicas in message["partitions"]]
    message["viewleaders"][2] |= dict(name="", role="unreachable", address=f"viewleader2.{zones[0]}.example:39000")
    command = (f"dhtctl storaged --data-dir='/tmp/ringleader  playground/s1' --listen=127.0.0.1:38000 --http=127.0.0.1:13800 --zone={zones[0]} "
               "--leaders=127.0.0.1:39000,127.0.0.1:39001,127.0.0.1:39002")
    said = verdict("care", f"Zone {zones[0]} is down: n1, n4 and n7 are dead. Nothing is lost.", "Users notice nothing.", "Start n1 again:",
                   command, f"Or add a storage node in zone {zones[0]}, and then let it take over: dhtctl node remove n1 n4 n7")
    message["from"] = "viewleader-frankfurt-am-main-1"
    return message | dict(verdict=said, alarms=[f"too many viewleaders are in zone {zones[0]}"], stuck=[f"p17 waits for zone {zones[0]}"])


def tenants() -> dict:
    def tenant(name: str, absence: str | None = None, **figures: int) -> dict:
        fields = "used_bytes connections watchers reads_per_minute writes_per_minute limited_per_minute bytes_per_second p99_us"
        return dict(name=name, absence=absence, usage=dict.fromkeys(fields.split(), 0) | dict(quota_bytes=1 << 30) | figures)

    return healthy() | dict(tenants=[
        tenant("shop", used_bytes=7 << 20, connections=120, reads_per_minute=9_000, p99_us=2_500), tenant("bank", used_bytes=1 << 30),
        tenant("blog", used_bytes=4096), tenant("fresh", "no credentials"), tenant("lost", "not served", quota_bytes=0)])


def top_partitions(message: dict) -> dict:
    """The event with the largest and busiest partitions. Nodes from n29 on are of an earlier version. Without a leader, n3 is silent."""
    def row(partition: int, factor: float, label: str = "–") -> dict:
        return dict(partition=partition, primary=message["partitions"][partition][0], keys=round(156 * factor),
                    bytes=round(PARTITION_BYTES * factor), reads=round(148 * factor), writes=round(37 * factor),
                    is_named=label[0] not in "–(", label=label)

    alive = [one["id"] for one in message["nodes"] if one["alive"]]
    unanswered = [i for i in alive if i >= 29 or i == 3 and message.get("alone_since")]
    return dict(busiest=[row(77, 41, "config/flags"), row(203, 6, "(a key that you may not read)"), row(5, 1.2), row(140, 1.1), row(9, 1.08)],
                largest=[row(131, 212, "orders:{acme}…"), row(18, 9, "_etcd/{shop}…"), row(250, 1.2), row(64, 1.1), row(3, 1.08)],
                unanswered=unanswered, versions={i: "0.7.0" for i in alive if i not in unanswered})


SCENES = dict(healthy=healthy, dead=dead, replacing=replacing, no_majority=no_majority, outage=outage, draining=draining,
              many=many, long_zones=long_zones, similar_zones=similar_zones, long_words=long_words, tenants=tenants, cut_off=dead)


# ------------------------------------------------------------------------------------------------ a viewleader's HTTP port

def serve(scene):
    """Serves the page on a free port."""

    class Viewleader(BaseHTTPRequestHandler):
        def do_GET(self):
            if self.path == "/console/events":
                return self.send_error(503) if self.server.is_cut_off else self.events()
            name = "index.html" if self.path == "/" else self.path.removeprefix("/console/")
            file = PAGE / Path(name).name
            if not file.is_file():
                return self.send_error(404)
            self.send_response(200)
            self.send_header("Content-Type", TYPES[file.suffix])
            self.send_header("Content-Security-Policy", POLICY)
            self.end_headers()
            self.wfile.write(file.read_bytes())

        def events(self):
            self.send_response(200)
            self.send_header("Content-Type", "text/event-stream")
            self.end_headers()
            message = SCENES[scene]()
            self.server.is_cut_off = scene == "cut_off"
            try:
                while True:
                    self.wfile.write(f"data: {json.dumps(message)}\n\n".encode())
                    if message.get("all"):
                        self.wfile.write(f"event: top_partitions\ndata: {json.dumps(top_partitions(message))}\n\n".encode())
                    if scene == "cut_off":
                        time.sleep(60)
                    time.sleep(0.5)
                    message = dict(time=int(time.time() * 1000))
            except OSError:
                pass

        def log_message(self, *_):
            pass

    server = ThreadingHTTPServer(("127.0.0.1", 0), Viewleader)
    server.daemon_threads, server.is_cut_off = True, False
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"http://127.0.0.1:{server.server_port}/"


# ------------------------------------------------------------------------------------------------ the browser

class Browser:
    """Chromium, through its driver."""

    def __init__(self):
        self.driver = subprocess.Popen(["chromedriver", "--port=0"], stdout=subprocess.PIPE, text=True)
        started = next(line for line in self.driver.stdout if "started successfully on port" in line)
        port = started.strip(" .\n").rsplit(" ", 1)[1]
        self.url = f"http://127.0.0.1:{port}/session"
        self.profile = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
        flags = ["--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
                 "--disable-component-update", "--disable-sync", "--hide-scrollbars", f"--user-data-dir={self.profile.name}"]
        if os.geteuid() == 0:
            flags.append("--no-sandbox")
        wanted = {"alwaysMatch": {"goog:chromeOptions": {"args": flags}, "goog:loggingPrefs": {"browser": "ALL"}}}
        self.url += "/" + self.ask("", {"capabilities": wanted})["sessionId"]

    def ask(self, path, body=None):
        data = None if body is None else json.dumps(body).encode()
        with urllib.request.urlopen(urllib.request.Request(self.url + path, data), timeout=60) as answer:
            return json.load(answer)["value"]

    def command(self, name, **parameters):
        return self.ask("/goog/cdp/execute", {"cmd": name, "params": parameters})

    def picture(self, url, file, width, height, scale, dark, wait=1.2, before=""):
        self.command("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=scale, mobile=width < 640)
        scheme = dict(name="prefers-color-scheme", value="dark" if dark else "light")
        self.command("Emulation.setEmulatedMedia", features=[scheme])
        self.ask("/url", {"url": url})
        time.sleep(wait)
        if before:
            self.ask("/execute/sync", {"script": before, "args": []})
            time.sleep(0.5)
        Path(file).write_bytes(base64.b64decode(self.command("Page.captureScreenshot", format="png")["data"]))
        for line in self.ask("/se/log", {"type": "browser"}):
            print(f"{file}: {line['message']}", file=sys.stderr)

    def close(self):
        # Without this, Chromium outlives its driver.
        urllib.request.urlopen(urllib.request.Request(self.url, method="DELETE"), timeout=60).close()
        self.driver.terminate()
        self.driver.wait()


FIND_A_KEY = "const key = document.getElementById('key'); key.value = 'hello'; key.dispatchEvent(new Event('input'))"


def main(what="readme", place=None, *only):
    if what == "serve":
        print(serve(place or "healthy"), flush=True)
        return threading.Event().wait()
    browser = Browser()
    try:
        if what == "readme":
            file = TOP / "docs/console.png"
            # GitHub shows about 900 pixels.
            browser.picture(serve("replacing"), file, 1320, 1115, 0.75, dark=False)
            # Fewer colours make a much smaller file.
            subprocess.run(["pngquant", "--force", "--nofs", "--strip", "--output", file, "160", file], check=True)
            return
        Path(place).mkdir(parents=True, exist_ok=True)
        for scene in only or SCENES:
            wait = 4.5 if scene == "cut_off" else 1.2
            for size, width, height, scale in [("desktop", 1400, 1700, 1), ("phone", 390, 2600, 1)]:
                for dark in (False, True):
                    name = f"{scene}-{size}-{'dark' if dark else 'light'}.png"
                    browser.picture(serve(scene), Path(place) / name, width, height, scale, dark, wait, FIND_A_KEY if scene == "dead" else "")
    finally:
        browser.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
