"""A real kube-apiserver and kube-controller-manager. No container runs."""

import base64
import copy
import json
import os
import ssl
import threading
import time
from http.client import HTTPException, HTTPSConnection
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
from conftest import end, free_port, until

CORE = "/api/v1/namespaces/default"
MAPS = f"{CORE}/configmaps"
DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"
UPDATERS = 16
UPDATES_PER_SECOND = 200
VERSIONS_MIN = 50_000
COMPACT_EVERY_S = 270


class Kubernetes:
    def __init__(self, cluster):
        self.cluster, self.port = cluster, free_port()
        self.url = f"https://127.0.0.1:{self.port}"
        if not (cluster.work / "kube-ca.pem").exists():
            cluster.authority("kube-ca")
            cluster.certificate("kube", "kube", "kube-ca")
            cluster.certificate("admin", "admin/O=system:masters", "kube-ca")
        self.tls = ssl.create_default_context(cafile=cluster.work / "kube-ca.pem")
        self.tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
        self.tls.load_cert_chain(cluster.work / "admin.pem", cluster.work / "admin.key")
        config = {
            "clusters": [{"name": "test", "cluster": {"server": self.url, "certificate-authority": "kube-ca.pem"}}],
            "users": [{"name": "admin", "user": {"client-certificate": "admin.pem", "client-key": "admin.key"}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
            "current-context": "test",
        }
        (cluster.work / "kubeconfig").write_text(json.dumps(config))

    def start(self, compaction_interval, flags="--watch-cache-sizes configmaps#0", etcd=None):
        """By default, ConfigMaps have no watch cache, so their lists and watches reach the fronts. All other kinds have one."""
        credentials = "--etcd-cafile ca.pem --etcd-certfile app.pem --etcd-keyfile app.key" if self.cluster.is_secure else ""
        etcd = etcd or f"--etcd-servers {','.join(self.cluster.urls)} {credentials}"
        server = self.cluster.start(
            "kube-apiserver",
            f"kube-apiserver {etcd} --etcd-compaction-interval {compaction_interval} "
            f"{flags} --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --secure-port {self.port} "
            "--endpoint-reconciler-type none --tls-cert-file kube.pem --tls-private-key-file kube.key --client-ca-file kube-ca.pem "
            "--service-account-key-file kube.pem --service-account-signing-key-file kube.key --service-account-issuer test "
            "--disable-admission-plugins ServiceAccount",
        )
        until(lambda: server.poll() is not None or self.status("/readyz") == self.status(CORE) == 200, 120)
        assert server.poll() is None
        return server

    def open(self, path, method="GET", body=None):
        headers = {"Content-Type": "application/merge-patch+json" if method == "PATCH" else "application/json"}
        return urlopen(Request(self.url + path, body and json.dumps(body).encode(), headers, method=method), context=self.tls, timeout=60)

    def call(self, *request):
        with self.open(*request) as answer:
            return json.load(answer)

    def status(self, path):
        try:
            with self.open(path) as answer:
                return answer.status
        except HTTPError as error:
            return error.code
        except OSError:
            return None

    def lists_sent_to_etcd(self):
        """Call this only while both fronts run. The API server asks a random one for its size, and waits 20 s for a dead one.

        Meanwhile its pauses between attempts to reconnect grow so long that it can't use either front when the other one dies.
        """
        with self.open("/metrics") as answer:
            lines = [line for line in answer if line.startswith(b"etcd_requests_total") and b'"list"' in line and b"configmaps" in line]
        return sum(int(line.split()[-1]) for line in lines)


def version(item):
    return int(item["metadata"]["resourceVersion"])


def next_page(page):
    return f"{MAPS}?limit=7&continue={page['metadata']['continue']}"


def test_kubernetes(cluster):
    kube = Kubernetes(cluster)
    server = kube.start(compaction_interval=0)
    controllers = cluster.start(
        "kube-controller-manager", "kube-controller-manager --kubeconfig kubeconfig --secure-port 0 --controllers deployment,replicaset"
    )
    labels = {"app": "web"}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "web", "image": "web"}]}}
    kube.call(DEPLOYMENTS, "POST", {"metadata": {"name": "web"}, "spec": {"selector": {"matchLabels": labels}, "template": template}})
    until(lambda: len(kube.call(f"{CORE}/pods")["items"]) == 1)
    secret = {"large": base64.b64encode(os.urandom(1 << 20)).decode()}
    kube.call(f"{CORE}/secrets", "POST", {"metadata": {"name": "large"}, "data": secret})

    maps = [kube.call(MAPS, "POST", {"metadata": {"name": f"map-{number:02}"}}) for number in range(30)]
    watch = cluster.stack.enter_context(kube.open(f"{MAPS}?watch=1&resourceVersion={version(maps[-1])}"))

    lists = kube.lists_sent_to_etcd()
    for turn, _ in enumerate(cluster.failures()):
        pages = [kube.call(f"{MAPS}?limit=7")]
        added = kube.call(MAPS, "POST", {"metadata": {"name": f"new-{turn}"}})
        changed = kube.call(f"{MAPS}/{maps[-1]['metadata']['name']}", "PATCH", {"data": {"turn": str(turn)}})
        deleted = maps[-2]["metadata"]["name"]
        kube.call(f"{MAPS}/{deleted}", "DELETE")

        # The later pages show the instant of the first one, even after a compaction up to that instant.
        cluster.run(cluster.etcdctl(f"compaction {version(pages[0])}"))
        while "continue" in pages[-1]["metadata"]:
            pages.append(kube.call(next_page(pages[-1])))
        assert [item["metadata"] for page in pages for item in page["items"]] == [item["metadata"] for item in maps]
        maps[-2:] = [changed, added]

        events = [json.loads(watch.readline()) for _ in range(3)]
        assert events[:2] == [{"type": "ADDED", "object": added}, {"type": "MODIFIED", "object": changed}]
        assert (events[2]["type"], events[2]["object"]["metadata"]["name"]) == ("DELETED", deleted)

        cluster.run(cluster.etcdctl(f"compaction {version(events[2]['object'])}"))
        assert kube.status(next_page(pages[0])) == 410
        lists += len(pages) + 1
        with kube.open(f"{MAPS}?watch=1&resourceVersion={version(pages[0])}") as late:
            assert json.loads(late.readline())["object"]["code"] == 410

        kube.call(f"{DEPLOYMENTS}/web", "PATCH", {"spec": {"replicas": turn + 2}})
        until(lambda turn=turn: len(kube.call(f"{CORE}/pods")["items"]) == turn + 2)

    assert kube.lists_sent_to_etcd() >= lists
    assert controllers.poll() is None, "the controller manager exits when it loses its lease"
    end(controllers)

    # A new API server finds everything, and compacts by itself.
    end(server)
    kube.start(compaction_interval="2s")
    assert kube.call(f"{CORE}/secrets/large")["data"] == secret
    assert len(kube.call(f"{CORE}/pods")["items"]) == 6
    page = kube.call(f"{MAPS}?limit=7")
    until(lambda: kube.status(next_page(page)) == 410)


def test_kubeadm_accepts_the_fronts(cluster):
    external = {"endpoints": cluster.urls}
    if cluster.is_secure:
        files = {"caFile": "ca.pem", "certFile": "app.pem", "keyFile": "app.key"}
        external |= {name: str(cluster.work / file) for name, file in files.items()}
    kind = {"apiVersion": "kubeadm.k8s.io/v1beta4"}
    documents = [
        kind | {"kind": "InitConfiguration", "localAPIEndpoint": {"advertiseAddress": "192.0.2.1"}},
        kind | {"kind": "ClusterConfiguration", "kubernetesVersion": "v1.34.3", "etcd": {"external": external}},
    ]
    (cluster.work / "kubeadm.yaml").write_text("\n---\n".join(map(json.dumps, documents)))
    # Other checks fail on a machine without containers. The log tells which ones have run.
    ended = cluster.attempt("kubeadm init phase preflight --config kubeadm.yaml --dry-run -v 1")
    said = ended.stdout + ended.stderr
    assert "validating the external etcd version" in said, said
    assert "ExternalEtcd" not in said, said


class Updater(threading.Thread):
    """Changes one ConfigMap again and again, through one connection."""

    def __init__(self, kube, name):
        super().__init__(daemon=True)
        self.kube, self.path, self.count, self.failure, self.runs = kube, f"{MAPS}/{name}", 0, None, True
        kube.call(MAPS, "POST", {"metadata": {"name": name}})
        self.start()

    def run(self):
        connection = HTTPSConnection("127.0.0.1", self.kube.port, context=self.kube.tls, timeout=60)
        try:
            while self.runs:
                began = time.monotonic()
                body = json.dumps({"data": {"count": str(self.count), "filler": "x" * 500}})
                connection.request("PATCH", self.path, body, {"Content-Type": "application/merge-patch+json"})
                answer = connection.getresponse()
                text = answer.read()
                assert answer.status == 200, text
                self.count += 1
                time.sleep(max(0, began + UPDATERS / UPDATES_PER_SECOND - time.monotonic()))
        except (AssertionError, OSError, HTTPException) as error:
            self.failure = error


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("cluster", ["secure"], indirect=True)
@pytest.mark.skipif("RINGLEADER_LONG_TESTS" not in os.environ, reason="takes a quarter of an hour, and needs a release build")
def test_compactions_under_load(cluster):
    """Guards against a compaction that never commits while both fronts write, and takes requests and leaders with it."""
    first = Kubernetes(cluster)
    servers = [first, copy.copy(first)]
    servers[1].port = free_port()
    servers[1].url = f"https://127.0.0.1:{servers[1].port}"
    for kube in servers:
        kube.start(compaction_interval=f"{COMPACT_EVERY_S}s", flags="")
    controllers = cluster.start("kube-controller-manager", "kube-controller-manager --kubeconfig kubeconfig --secure-port 0 --controllers ttl")
    updaters = [Updater(servers[number % 2], f"map-{number}") for number in range(UPDATERS)]
    began, compacted, sizes = time.monotonic(), 0, []
    while sum(size >= VERSIONS_MIN for size in sizes) < 3:
        time.sleep(2)
        assert [it.failure for it in updaters if it.failure] == []
        assert controllers.poll() is None, "the controller manager exits when it loses its lease"
        assert len(sizes) < 5, f"the machine is too slow for compactions of this size: {sizes}"
        # The API server notes the revision just before it compacts.
        revision = int(cluster.run(cluster.etcdctl("get compact_rev_key --print-value-only")).strip() or 0)
        if revision > compacted:
            until(lambda revision=revision: "compacted" in cluster.attempt(cluster.etcdctl(f"get a --rev {revision - 1}")).stderr, 10)
            sizes.append(revision - compacted)
            compacted = revision
    for updater in updaters:
        updater.runs = False
    lease = first.call("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager")
    assert lease["spec"]["leaseTransitions"] == 0
    assert "etcdserver:" not in cluster.log("kube-apiserver").replace("etcdserver: mvcc: required revision has been compacted", "")
    updates = sum(it.count for it in updaters)
    print(f"{updates} updates, {updates / (time.monotonic() - began):.0f} per second; compactions of {sizes} versions")
