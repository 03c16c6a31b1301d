#!/usr/bin/env python3
"""Runs every query of the alerts and of the dashboard against a real cluster, by Prometheus itself: see README.md.

monitoring.py PROGRAM    dhtctl
"""

import json
import re
import signal
import subprocess
import sys
import tempfile
import time
import urllib.parse
import urllib.request
from pathlib import Path

import yaml

MONITORING = Path(__file__).resolve().parents[2] / "deploy/monitoring"
PORT = 24900
READY_MAX_S = 60


def fetch(url):
    with urllib.request.urlopen(url, timeout=10) as answer:
        return answer.read().decode()


def ask(query):
    url = f"http://127.0.0.1:{PORT}/api/v1/query?" + urllib.parse.urlencode({"query": query})
    try:
        return json.loads(fetch(url))["data"]["result"]
    except urllib.error.HTTPError as error:
        sys.exit(f"invalid query {query}: {error.read().decode()}")


def wait_for(what, is_there):
    end = time.monotonic() + READY_MAX_S
    while True:
        try:
            if is_there():
                return
        except OSError:
            pass
        if time.monotonic() > end:
            sys.exit(f"{what} is missing after {READY_MAX_S} s")
        time.sleep(0.2)


def alerts():
    for rule in yaml.safe_load((MONITORING / "alerts.yml").read_text())["groups"][0]["rules"]:
        yield rule["alert"], rule["expr"]


def panels():
    """Titles and queries, with Grafana's variables replaced."""
    for panel in json.loads((MONITORING / "dashboard.json").read_text())["panels"]:
        for target in panel.get("targets", []):
            yield panel["title"], target["expr"].replace("$__rate_interval", "10s").replace("$cluster", ".*")


def raise_alerts(program, leaders, cluster):
    """Makes a node sick and damages a namespace. Some metrics exist only then."""
    directory = Path(next(process["data_dir"] for process in cluster["processes"] if process["role"] == "storaged"))
    directory.rename(directory.with_suffix(".moved"))
    subprocess.run([program, "--leaders", leaders, "setr", "_etcd/{default}/head", "x"], check=True, capture_output=True)
    for alert in ["RingleaderNodeSick", "RingleaderServerInTrouble", "RingleaderTaskFails"]:
        wait_for(alert, lambda alert=alert: ask(dict(alerts())[alert]))


def check(program, work):
    cluster = json.loads((work / "data/cluster.json").read_text())
    targets = [process.get("metrics", process["http"]) for process in cluster["processes"]]
    for target in targets:
        checked = subprocess.run(
            ["promtool", "check", "metrics"], input=fetch(f"http://{target}/metrics"), text=True, capture_output=True
        )
        # The name of this gauge is etcd's.
        if any("etcd_debugging_mvcc_watcher_total" not in line for line in checked.stderr.splitlines()):
            sys.exit(f"{target}/metrics: {checked.stderr}{checked.stdout}")
    scrape = {
        "job_name": "ringleader",
        "scrape_interval": "1s",
        "static_configs": [{"targets": targets, "labels": {"cluster": "test"}}],
    }
    (work / "prometheus.yml").write_text(yaml.dump({"scrape_configs": [scrape]}))
    arguments = [
        f"--config.file={work}/prometheus.yml",
        f"--storage.tsdb.path={work}/prometheus",
        f"--web.listen-address=127.0.0.1:{PORT}",
    ]
    prometheus = subprocess.Popen(["prometheus", *arguments], stderr=(work / "prometheus.log").open("w"))
    try:
        # So that there are requests and errors to show.
        leaders = ",".join(process["grpc"] for process in cluster["processes"] if process["role"] == "viewleader")
        for key in range(20):
            subprocess.run([program, "--leaders", leaders, "setr", f"key{key}", "value"], check=True, capture_output=True)
        tenant = ["namespace", "credentials", "default", work / "tenant"]
        subprocess.run([program, "--leaders", leaders, *tenant], check=True, capture_output=True)
        front = next(process["http"] for process in cluster["processes"] if process["role"] == "etcd")
        put = lambda: urllib.request.urlopen(f"http://{front}/v3/kv/put", b'{"key": "YQ=="}').close()
        wait_for("rate of a front's calls", lambda: put() or ask("rate(grpc_server_handled_total[10s]) > 0"))
        wait_for(
            "rate of requests",
            lambda: ask("sum(rate(storaged_request_duration_seconds_count[10s])) >= 0 and count(up == 1) == 8"),
        )
        wait_for("two samples of the viewleaders", lambda: ask("count(count_over_time(viewleader_leads[10s]) > 1) == 3"))
        queries = [("alert", *alert) for alert in alerts()] + [("panel", *panel) for panel in panels()]
        problems = []
        for kind, title, query in queries:
            found = ask(query)
            if kind == "alert" and found:
                problems.append(f"{title} fires in a healthy cluster: {found}")
            if kind == "panel" and not found and not query.endswith("> 0"):
                problems.append(f"{title} shows nothing: {query}")
        raise_alerts(program, leaders, cluster)
        known = set(json.loads(fetch(f"http://127.0.0.1:{PORT}/api/v1/label/__name__/values"))["data"])
        documented = (MONITORING.parents[1] / "docs/reference/metrics.md").read_text()
        base = {re.sub(r"_(bucket|sum|count)$", "", name) for name in known if not name.startswith(("up", "scrape_"))}
        problems += [f"docs/reference/metrics.md lacks {name}" for name in sorted(base) if f"`{name}`" not in documented]
        for _, title, query in queries:
            names = set(re.findall(r"\b(?:viewleader|storaged|server|log|process|build|front|etcd(?!_namespace))_\w+", query))
            # Without encryption, no authority expires.
            missing = {name for name in names - known if "expiry" not in name}
            if missing:
                problems.append(f"{title}: no server has {', '.join(sorted(missing))}")
        if problems:
            sys.exit("\n".join(problems))
    finally:
        prometheus.terminate()
        prometheus.wait()


def main():
    program = sys.argv[1]
    subprocess.run(["promtool", "check", "rules", MONITORING / "alerts.yml"], check=True, stdout=subprocess.DEVNULL)
    with tempfile.TemporaryDirectory() as work:
        work = Path(work)
        command = [program, "playground", "--etcd", "--data-dir", work / "data", "--backup", "--port-base", str(PORT + 1)]
        playground = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            wait_for("cluster.json", (work / "data/cluster.json").exists)
            ready = lambda process: fetch(f"http://{process['http']}/readyz")
            wait_for("a server", lambda: all(map(ready, json.loads((work / "data/cluster.json").read_text())["processes"])))
            check(program, work)
        finally:
            playground.send_signal(signal.SIGINT)
            playground.wait()
    print("alerts and dashboard work")


if __name__ == "__main__":
    main()
