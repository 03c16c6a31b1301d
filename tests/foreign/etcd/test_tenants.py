"""Three API servers on three new namespaces, through the fronts' port for tenants."""

import json
import time

import pytest
from conftest import until
from test_kubernetes import MAPS, Kubernetes

NAMES = ("shop", "bank", "mail")


@pytest.mark.parametrize("cluster", ["plain"], indirect=True)
def test_tenants(cluster):
    fronts = cluster.processes("etcd")
    tenants = {}
    for name in NAMES:
        cluster.run(f"dhtctl namespace create {name}")
        issued = json.loads(cluster.run(f"dhtctl namespace credentials {name} {name} --output json"))
        assert issued["endpoints"] == [f"https://{front['tenants']}" for front in fronts]
        kube = Kubernetes(cluster)
        etcd = f"--etcd-servers {','.join(issued['endpoints'])} --etcd-cafile {issued['cacert']}"
        kube.start(0, etcd=f"{etcd} --etcd-certfile {issued['cert']} --etcd-keyfile {issued['key']}")
        kube.call(MAPS, "POST", {"metadata": {"name": name}})
        tenants[name] = issued, kube
        flags = f"--endpoints {','.join(issued['endpoints'])} --cacert {name}/ca.pem --cert {name}/client.pem --key {name}/client.key"
        keys = cluster.run(f"etcdctl {flags} get --keys-only --from-key !").split()
        assert [key for key in keys if key.startswith("/registry/configmaps/default/")] == [f"/registry/configmaps/default/{name}"]

    watcher = cluster.start("watcher", f"etcdctl {flags} watch --write-out json --prefix /registry/configmaps/")
    issued, kube = tenants[NAMES[-1]]
    until(lambda: kube.call(MAPS, "POST", {"metadata": {"generateName": "seen-"}}) and "mod_revision" in cluster.log("watcher"))
    cluster.run(f"dhtctl namespace credentials {NAMES[-1]} --revoke {issued['id']}")
    time.sleep(1)
    assert kube.status(MAPS) != 200
    until(lambda: watcher.poll() is not None)
    assert "revoked" in cluster.log("watcher")
    assert [front["pid"] for front in cluster.processes("etcd")] == [front["pid"] for front in fronts]
    watchers = {shown["name"]: shown["watchers"] for shown in json.loads(cluster.run("dhtctl top --output json"))["namespaces"]}
    assert [watchers[name] > 40 for name in NAMES] == [True, True, False], watchers
