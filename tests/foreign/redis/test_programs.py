"""Programs that keep counters, rate limits and locks in Redis, unchanged, at three nodes at once. programs.sh runs this."""

import json
import os
import pathlib
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from django.conf import settings
from django_redis.cache import RedisCache
from flask import Flask
from flask_limiter import Limiter
from run import playground


@pytest.fixture
def nodes(tmp_path):
    """The process of each Redis address."""
    with playground(tmp_path / "cluster"):
        servers = json.loads((tmp_path / "cluster/cluster.json").read_text())["processes"]
        yield {server["redis"]: server["pid"] for server in servers if "redis" in server}


def at_once(action, clients, times):
    with ThreadPoolExecutor(9) as threads:
        return list(threads.map(action, clients * times))


def test_django_redis(nodes):
    settings.configure()
    caches = [RedisCache(f"redis://{address}/1", {}) for address in nodes]
    caches[0].set("hits", 0, 300)
    assert sorted(at_once(lambda cache: cache.incr("hits"), caches, 100)) == list(range(1, 301))
    assert 0 < caches[1].ttl("hits") <= 300

    many = {f"page:{number}": [number] for number in range(2000)}
    caches[0].set_many(many)
    assert caches[1].get_many(many) == many
    assert caches[2].delete_pattern("page:*") == len(many)
    assert caches[0].keys("*") == ["hits"]


@pytest.mark.parametrize("strategy", ["fixed-window", "sliding-window-counter"])
def test_flask_limiter(nodes, strategy):
    apps = [Flask("site") for _ in nodes]
    limiters = []
    for app, address in zip(apps, nodes, strict=True):
        app.add_url_rule("/", "index", lambda: "hello")
        options = {"storage_uri": f"redis://{address}/2", "strategy": strategy, "default_limits": ["50 per day"]}
        limiters.append(Limiter(lambda: "visitor", app=app, **options))
    codes = at_once(lambda app: app.test_client().get("/").status_code, apps, 30)
    assert sorted(codes) == [200] * 50 + [429] * 40
    limiters[0].reset()
    assert apps[1].test_client().get("/").status_code == 200


def test_lock_of_redis_py(nodes):
    def increment(client):
        with client.lock("lock", timeout=60, sleep=0.02) as lock:
            assert lock.extend(10) and lock.reacquire()
            client.set("count", int(client.get("count") or 0) + 1)

    clients = [redis.from_url(f"redis://{address}") for address in nodes]
    at_once(increment, clients, 15)
    assert clients[0].mget("count", "lock") == [b"45", None]


def test_rate_limiter_flexible_and_redlock(nodes):
    subprocess.run(["node", pathlib.Path(__file__).with_name("programs.cjs"), *nodes], check=True, timeout=120)


def test_a_cluster_client_outlives_its_node(nodes):
    client = redis.RedisCluster.from_url(f"redis://{next(iter(nodes))}")
    client.set("kept", "yes")
    lost = client.get_primaries()[0].name
    os.kill(nodes[lost], signal.SIGKILL)
    assert client.get("kept") == b"yes"
    assert client.get_primaries()[0].name != lost
