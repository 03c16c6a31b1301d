"""Two PostgreSQL servers under Patroni."""

import json
import os
import shutil
import signal
import sys
import time

import psycopg
from conftest import end, free_port, until

TTL = 20  # The least that Patroni accepts.


class Server:
    def __init__(self, cluster, name):
        self.home, self.port = cluster.work / name, free_port()
        api, address = f"127.0.0.1:{free_port()}", f"127.0.0.1:{self.port}"
        etcd = {"hosts": ",".join(cluster.hosts)}
        if cluster.is_secure:
            etcd |= {"protocol": "https", "cacert": "ca.pem", "username": "app", "password": cluster.password}
        settings = {
            "scope": "test",
            "name": name,
            "etcd3": etcd,
            "restapi": {"listen": api, "connect_address": api},
            "bootstrap": {"dcs": {"ttl": TTL, "loop_wait": 1, "retry_timeout": 9}, "initdb": ["no-sync", {"auth": "trust"}]},
            "watchdog": {"mode": "off"},
            "postgresql": {
                "listen": address,
                "connect_address": address,
                "data_dir": str(self.home / "data"),
                "pgpass": str(self.home / "pgpass"),
                "parameters": {"unix_socket_directories": ""},
                "basebackup": {"checkpoint": "fast"},
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator", "password": "test"}},
            },
        }
        (cluster.work / f"{name}.yml").write_text(json.dumps(settings))
        self.home.mkdir()
        user = "nobody" if os.geteuid() == 0 else None  # PostgreSQL refuses to run as root.
        if user:
            cluster.work.chmod(0o755)
            shutil.chown(self.home, user)
        self.patroni = cluster.start(name, f"{sys.executable} -m patroni {name}.yml", user=user)
        cluster.stack.callback(self.kill)

    def kill(self):
        end(self.patroni)
        for file in self.home.glob("data/postmaster.pid"):
            os.kill(int(file.read_text().split()[0]), signal.SIGQUIT)
            until(lambda file=file: not file.exists())

    def query(self, sql):
        """The first column, or None while the server accepts no connections."""
        try:
            connection = psycopg.connect(host="127.0.0.1", port=self.port, user="postgres", autocommit=True)
        except psycopg.OperationalError:
            return None
        with connection:
            return [row[0] for row in connection.execute(sql)]


def test_primary_changes_only_when_it_dies(cluster):
    def leader():
        return json.loads(cluster.run(cluster.etcdctl("get /service/test/leader --write-out json"))).get("kvs")

    first = Server(cluster, "first")
    elected = until(leader)
    second = Server(cluster, "second")
    until(lambda: second.query("select pg_is_in_recovery()") == [True])
    first.query("select 1; create table numbers (n int)")

    for number, _ in enumerate(cluster.failures()):
        time.sleep(3)
        assert first.query(f"insert into numbers values ({number}) returning n") == [number]
    time.sleep(TTL + 2)  # A lease that is no longer renewed would end meanwhile.
    assert leader() == elected
    assert "demot" not in cluster.log("first").lower()
    assert second.query("select pg_is_in_recovery()") == [True]

    first.kill()
    until(lambda: second.query("select pg_is_in_recovery()") == [False], 2 * TTL)
    assert second.query("insert into numbers values (5) returning n") == [5]
    assert second.query("select n from numbers order by n") == list(range(6))
