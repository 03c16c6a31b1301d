"""Lists the names that scripts and programs rely on: commands, flags, settings, JSON fields, routes, metrics, `proto/` and Python."""

import itertools
import json
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import wire
from cluster import Cluster

# Commands whose JSON and exit code count, in order.
SESSION = """setr k v; getr k; getr absent; setr k w --if-absent; setr t v --ttl 1h; getr t; incr n 2; scan; delr k; delr k; locate t
    status; nodes; leaders; partitions; view; query_servers; cluster show; cluster set replace-after 1h; rebalance status
    rebalance pause; rebalance resume; lease grant 1h; lease list; lease ttl 1; lease revoke 1; lock_get l me; locks
    lock_release l me; set a b; get a; query_all_keys; range_insert 3; range_search 3; node drain n1 --dry-run; user list
    count; ttl t; namespace create n; namespace set n --quota 1MiB; namespace list; namespace credentials n --list
    namespace remove n --yes"""
REQUESTS = [
    ("PUT", "/kvs/keys/h", {"value": "v"}),
    ("GET", "/kvs/keys/h", None),
    ("DELETE", "/kvs/keys/h", None),
    ("GET", "/kvs/keys/h", None),
]


def of_help(cluster, command=()):
    text = cluster.attempt(*command, "--help").stdout
    line = " ".join(("dhtctl", *command))
    yield f"command {line}"
    for flags in re.findall(r"(?m)^ {2,6}(-\w, --[\w-]+|--[\w-]+)", text):
        yield from (f"flag {line} {flag}" for flag in flags.split(", "))
    yield from (f"variable {line} {name}" for name in re.findall(r"\[env:\s+(DHT_\w+)", text))
    lists = re.sub(r"(?ms)^(Options|Arguments|Examples?):.*?(?=^\S|\Z)", "", text)
    for name in set(re.findall(r"(?m)^  ([a-z][\w-]*)(?:  |$)", lists)) - {"help"}:
        if re.search(rf"Usage: .*\b{name}\b", cluster.attempt(*command, name, "--help").stdout):
            yield from of_help(cluster, (*command, name))


def fields(value, path=""):
    if isinstance(value, dict):
        for name, field in value.items():
            yield f"{path}.{name}"
            yield from fields(field, f"{path}.{name}")
    elif isinstance(value, list):
        for element in value:
            yield from fields(element, f"{path}[]")


def of_json(what, text):
    for document in [text, *text.splitlines()]:
        try:
            value = json.loads(document)
        except ValueError:
            continue
        yield from (f"json {what} {field}" for field in fields(value))
        if document == text:
            return


def of_cluster(cluster, code):
    cluster.until(": healthy", "status")
    yield from of_json("cluster.json", (cluster.directory / "cluster.json").read_text())
    for line in map(str.strip, re.split(r"[;\n]", SESSION)):
        ended = cluster.attempt(*line.split(), "--output", "json")
        if ended.returncode != 2:
            yield f"exit dhtctl {line} {ended.returncode}"
            yield from of_json(f"dhtctl {line}", ended.stdout)
    # Only the answer to a forwarded request has an address.
    for place, (method, path, body) in itertools.product(range(3), REQUESTS):
        status, text = cluster.ask("storaged", method, path, body, place)
        yield from of_json(f"{method} {path} {status}", text)
    for role in ("viewleader", "storaged"):
        for route in sorted(set(re.findall(r'\.route\(\s*"([^"]+)"', code))):
            path = re.sub(r"\{.*?\}", "t", route)
            if cluster.ask(role, "OPTIONS", path)[0] != cluster.ask(role, "OPTIONS", "/no/such/route")[0]:
                yield f"route {role} {path}"
        for path in ("/version", "/readyz"):
            yield from of_json(f"{role} {path}", cluster.ask(role, "GET", path)[1])
        yield from (f"metric {name}" for name in re.findall(r"(?m)^# TYPE (\w+)", cluster.ask(role, "GET", "/metrics")[1]))
    # Some only appear when something has happened.
    yield from (f"metric {name}" for name in re.findall(r'(?:counter|gauge|histogram)!\(\s*"(\w+)"', code))


def of_settings(source: Path) -> Iterator[str]:
    """A slow test keeps this page equal to what the servers take."""
    for section in (source / "docs/reference/configuration.md").read_text().split("\n## ")[1:]:
        title = section.splitlines()[0].lower().replace(" ", "-")
        for server in ["viewleader", "storage-node"] if title == "both-servers" else [title]:
            yield from (f"setting {server} {name}" for name in re.findall(r"(?m)^\| `(?:--)?([\w-]+)", section))


def of_python(source):
    return subprocess.check_output([sys.executable, "-B", Path(__file__).with_name("python_names.py"), source], text=True).splitlines()


def names(dhtctl, source):
    code = "".join(path.read_text() for path in (source / "crates").glob("*/src/**/*.rs"))
    with tempfile.TemporaryDirectory() as directory, Cluster(dhtctl, directory) as cluster:
        return {*wire.fields(source), *of_settings(source), *of_python(source), *of_help(cluster), *of_cluster(cluster, code)}
