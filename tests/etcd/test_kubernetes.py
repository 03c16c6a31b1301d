"""A real kube-apiserver and kube-controller-manager. No container runs."""

import base64
import json
import os
import ssl
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from conftest import end, free_port, until

CORE = "/api/v1/namespaces/default"
MAPS = f"{CORE}/configmaps"
DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"


class Kubernetes:
    def __init__(self, cluster):
        self.cluster, self.port = cluster, free_port()
        self.url = f"https://127.0.0.1:{self.port}"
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

    def start(self, compaction_interval):
        """ConfigMaps have no watch cache, so their lists and watches reach the fronts. All other kinds have one."""
        credentials = "--etcd-cafile ca.pem --etcd-certfile app.pem --etcd-keyfile app.key" if self.cluster.is_secure else ""
        server = self.cluster.start(
            "kube-apiserver",
            f"kube-apiserver --etcd-servers {','.join(self.cluster.urls)} {credentials} --etcd-compaction-interval {compaction_interval} "
            f"--watch-cache-sizes configmaps#0 --bind-address 127.0.0.1 --advertise-address 127.0.0.1 --secure-port {self.port} "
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

    for turn, _ in enumerate(cluster.failures()):
        lists = kube.lists_sent_to_etcd()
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
        assert kube.lists_sent_to_etcd() >= lists + len(pages)
        maps[-2:] = [changed, added]

        events = [json.loads(watch.readline()) for _ in range(3)]
        assert events[:2] == [{"type": "ADDED", "object": added}, {"type": "MODIFIED", "object": changed}]
        assert (events[2]["type"], events[2]["object"]["metadata"]["name"]) == ("DELETED", deleted)

        cluster.run(cluster.etcdctl(f"compaction {version(events[2]['object'])}"))
        assert kube.status(next_page(pages[0])) == 410
        with kube.open(f"{MAPS}?watch=1&resourceVersion={version(pages[0])}") as late:
            assert json.loads(late.readline())["object"]["code"] == 410

        kube.call(f"{DEPLOYMENTS}/web", "PATCH", {"spec": {"replicas": turn + 2}})
        until(lambda turn=turn: len(kube.call(f"{CORE}/pods")["items"]) == turn + 2)

    assert controllers.poll() is None, "the controller manager exits when it loses its lease"
    end(controllers)

    # A new API server finds everything, and compacts by itself.
    end(server)
    kube.start(compaction_interval="2s")
    assert kube.call(f"{CORE}/secrets/large")["data"] == secret
    assert len(kube.call(f"{CORE}/pods")["items"]) == 6
    page = kube.call(f"{MAPS}?limit=7")
    until(lambda: kube.status(next_page(page)) == 410)
