"""A Deployment is deleted by mistake, and comes back."""

import json
import time
from datetime import UTC, datetime

import pytest
from conftest import until
from test_kubernetes import DEPLOYMENTS, MAPS, Kubernetes


def api_server(cluster, name):
    issued = json.loads(cluster.run(f"dhtctl namespace credentials {name} {name} --output json"))
    kube = Kubernetes(cluster)
    (cluster.work / "kubeconfig").rename(cluster.work / f"{name}.config")
    etcd = f"--etcd-servers {','.join(issued['endpoints'])} --etcd-cafile {issued['cacert']}"
    return kube, kube.start(0, etcd=f"{etcd} --etcd-certfile {issued['cert']} --etcd-keyfile {issued['key']}")


@pytest.mark.parametrize("cluster", ["plain"], indirect=True)
def test_undo(cluster):
    def deployments(name):
        return cluster.attempt(f"kubectl --kubeconfig {name}.config --cache-dir cache get deployments --output name").stdout.split()

    cluster.start("backup", "dhtctl backup --follow archive")
    for name in "shop", "bank":
        cluster.run(f"dhtctl namespace create {name}")
    (shop, server), (bank, _) = api_server(cluster, "shop"), api_server(cluster, "bank")
    cluster.run("kubectl --kubeconfig shop.config --cache-dir cache create deployment web --image web")
    time.sleep(11)
    before = datetime.now(UTC).isoformat()
    shop.call(f"{DEPLOYMENTS}/web", "DELETE")
    shop.call(MAPS, "POST", {"metadata": {"name": "later"}})
    until(lambda: deployments("shop") == [])

    cluster.run(f"dhtctl restore archive --at {before} --namespace shop --as shop-before --yes")
    api_server(cluster, "shop-before")
    assert deployments("shop-before") == ["deployment.apps/web"]
    assert deployments("shop") == []

    version = bank.call(MAPS)["metadata"]["resourceVersion"]
    with bank.open(f"{MAPS}?watch=1&resourceVersion={version}") as neighbour:
        cluster.run(f"dhtctl restore archive --at {before} --namespace shop --yes")
        bank.call(MAPS, "POST", {"metadata": {"name": "unharmed"}})
        event = json.loads(neighbour.readline())
        assert (event["type"], event["object"]["metadata"]["name"]) == ("ADDED", "unharmed")
    until(lambda: deployments("shop") == ["deployment.apps/web"])
    # This list comes from the API server's cache.
    until(lambda: shop.status(f"{DEPLOYMENTS}?resourceVersion=0") == 200 and shop.call(f"{DEPLOYMENTS}?resourceVersion=0")["items"])
    assert shop.status(f"{MAPS}/later") == 404
    cluster.run("kubectl --kubeconfig shop.config --cache-dir cache scale deployment web --replicas 3")
    assert server.poll() is None
