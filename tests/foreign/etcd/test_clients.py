"""etcdctl, CoreDNS, a Python library on the JSON gateway, and a Node library on gRPC."""

import json
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import dns.message
import dns.query
import etcd3gw
import pytest
from conftest import free_port, until

only_plain = pytest.mark.parametrize("cluster", ["plain"], indirect=True)
only_secure = pytest.mark.parametrize("cluster", ["secure"], indirect=True)


def test_lock_protects_a_counter(cluster):
    (cluster.work / "counter").write_text("0")
    (cluster.work / "increment").write_text("n=$(cat counter); sleep 0.05; echo $((n + 1)) > counter")
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda turn: cluster.run(cluster.etcdctl("lock counter sh increment", turn % 2)), range(20)))
    assert (cluster.work / "counter").read_text() == "20\n"


def test_elected_leader_stays_until_it_resigns(cluster):
    ann = cluster.start("ann", cluster.etcdctl("elect boss ann"))
    until(lambda: "\nann\n" in cluster.log("ann"))
    cluster.start("bob", cluster.etcdctl("elect boss bob"))
    until(lambda: "bob" in cluster.run(cluster.etcdctl("get --prefix boss")))
    for _ in cluster.failures():
        assert ann.poll() is None
        assert "\nbob\n" not in cluster.log("bob")
    ann.send_signal(signal.SIGINT)
    until(lambda: "\nbob\n" in cluster.log("bob"), 10)


@only_plain
def test_make_mirror_to_etcd(cluster):
    etcd, peer = f"http://127.0.0.1:{free_port()}", f"http://127.0.0.1:{free_port()}"
    cluster.start("etcd", f"etcd --listen-client-urls {etcd} --advertise-client-urls {etcd} --listen-peer-urls {peer}")
    until(lambda: cluster.attempt(f"etcdctl --endpoints {etcd} endpoint health").returncode == 0)

    def mirror_has(expected):
        return cluster.run(f"etcdctl --endpoints {etcd} get --from-key a").split() == expected.split()

    for line in ["put a 1", "put b 2"]:
        cluster.run(cluster.etcdctl(line))
    cluster.start("mirror", cluster.etcdctl(f"make-mirror {etcd}", 0))
    until(lambda: mirror_has("a 1 b 2"))
    for line in ["del a", "put b 3", "put c 4"]:
        cluster.run(cluster.etcdctl(line, 1))
    until(lambda: mirror_has("b 3 c 4"))


@only_secure
def test_users(cluster):
    etcdctl = f"etcdctl --endpoints {','.join(cluster.urls)} --cacert ca.pem"

    def refusal(line):
        ended = cluster.attempt(f"{etcdctl} {line}")
        assert ended.returncode != 0, line
        return ended.stderr

    for credentials in [f"--user app:{cluster.password}", "--cert app.pem --key app.key"]:
        cluster.run(f"{etcdctl} {credentials} put key value")
        statuses = json.loads(cluster.run(f"{etcdctl} {credentials} endpoint status --write-out json"))
        assert sorted(status["Endpoint"] for status in statuses) == sorted(cluster.urls)

    reader = "--user reader:" + cluster.add_user("reader", "read:_etcd/{default}/")
    outsider = "--user outsider:" + cluster.add_user("outsider", "read,write,watch:_etcd/{other}/")
    time.sleep(1)  # A change of users counts within a second.
    assert cluster.run(f"{etcdctl} {reader} get key") == "key\nvalue\n"
    assert "permission denied" in refusal(f"{reader} put key other")
    assert "permission denied" in refusal(f"{outsider} get key")
    assert "authentication failed" in refusal("--user app:wrong get key")
    assert "user name is empty" in refusal("get key")
    cluster.run("dhtctl user remove app")
    time.sleep(1)
    assert "permission denied" in refusal("--cert app.pem --key app.key get key")


@only_secure
def test_status_of_all_members_with_a_password(cluster):
    """With --cluster, etcdctl 3.4 asks for the member list without logging in."""
    flags = f"--endpoints {cluster.urls[0]} --cacert ca.pem --user app:{cluster.password}"
    statuses = json.loads(cluster.run(f"etcdctl {flags} endpoint status --cluster --write-out json"))
    assert sorted(status["Endpoint"] for status in statuses) == sorted(cluster.urls)


@only_secure
def test_certificates(cluster):
    def is_served(authority, client):
        flags = f"--command-timeout 2s --cacert {authority}.pem --cert {client}.pem --key {client}.key"
        return cluster.attempt(f"etcdctl --endpoints {cluster.urls[0]} {flags} put key value").returncode == 0

    cluster.authority("other")
    cluster.certificate("foreign", "app", "other")
    assert is_served("ca", "app")
    assert not is_served("ca", "foreign")
    assert not is_served("other", "app")
    cluster.certificate("front", "front", "other")
    assert is_served("other", "app")
    assert not is_served("ca", "app")


@only_plain
def test_coredns(cluster):
    """Version 1.8.4 has etcd's client 3.5.0. Its `:authority` is no address, and comes again after some dozen calls."""
    port = free_port()
    (cluster.work / "Corefile").write_text(f"test:{port} {{\nbind 127.0.0.1\netcd {{\nendpoint {' '.join(cluster.urls)}\n}}\n}}\n")
    cluster.run(cluster.etcdctl('put /skydns/test/www {"host":"192.0.2.1"}'))
    cluster.start("coredns", "coredns")
    until(lambda: "CoreDNS-" in cluster.log("coredns"))
    for _ in range(1000):
        reply = dns.query.udp(dns.message.make_query("www.test", "A"), "127.0.0.1", port=port, timeout=10)
        assert [record.address for records in reply.answer for record in records] == ["192.0.2.1"]


@only_plain
def test_python_etcd3gw(cluster):
    one, two = (etcd3gw.client(*host.split(":")) for host in cluster.hosts)
    assert one.create("app/a", "1")
    assert not two.create("app/a", "2")
    revision = int(two.get("app/a", metadata=True)[0][1]["mod_revision"])
    events, cancel = two.watch_prefix("app/", start_revision=revision + 1)
    assert one.replace("app/a", "1", "3")
    assert not two.replace("app/a", "1", "4")
    one.put("app/b", "5", lease=one.lease(ttl=2))
    seen = [(event.get("type", "PUT"), event["kv"]["key"]) for event in (next(events) for _ in range(3))]
    cancel()
    assert seen == [("PUT", b"app/a"), ("PUT", b"app/b"), ("DELETE", b"app/b")]
    assert [value for value, _ in two.get_prefix("app/")] == [b"3"]

    lock, rival = one.lock("job"), two.lock("job")
    assert lock.acquire()
    assert not rival.acquire()
    assert lock.refresh() > 0
    assert lock.release()
    assert rival.acquire()


def test_node_etcd3(cluster):
    (cluster.work / "programs.cjs").symlink_to(Path(__file__).with_name("programs.cjs"))
    cluster.run(f"node programs.cjs {' '.join(cluster.urls)} {cluster.password if cluster.is_secure else ''}")
