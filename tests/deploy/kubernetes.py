#!/usr/bin/env python3
"""Gives the manifests to a real kube-apiserver, and their pods to a real scheduler. No container runs: see README.md."""

import json
import socket
import subprocess
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

MANIFESTS = Path(__file__).resolve().parents[2] / "deploy/kubernetes"


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


class ControlPlane:
    def __init__(self, work, stack, host="127.0.0.1", flags="--disable-admission-plugins ServiceAccount,TaintNodesByCondition"):
        self.work, self.stack = work, stack
        etcd, peer, port = f"http://127.0.0.1:{free_port()}", f"http://127.0.0.1:{free_port()}", free_port()
        self.host, self.port = host, port
        subprocess.run(["openssl", "genrsa", "-out", work / "key"], check=True, capture_output=True)
        (work / "tokens").write_text("secret,admin,1,system:masters\n")
        config = {
            "clusters": [{"name": "test", "cluster": {"server": f"https://{host}:{port}", "insecure-skip-tls-verify": True}}],
            "users": [{"name": "admin", "user": {"token": "secret"}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin", "namespace": "store"}}],
            "current-context": "test",
        }
        (work / "config").write_text(json.dumps(config))
        self.start(f"etcd --listen-client-urls {etcd} --advertise-client-urls {etcd} --listen-peer-urls {peer}")
        self.start(
            f"kube-apiserver --etcd-servers {etcd} --bind-address {host} --advertise-address {host} --secure-port {port} "
            "--endpoint-reconciler-type none --cert-dir . --token-auth-file tokens --service-account-key-file key "
            f"--service-account-signing-key-file key --service-account-issuer test {flags}"
        )
        self.until(lambda: self.attempt("get --raw /readyz").returncode == 0)

    def start(self, line):
        log = self.stack.enter_context((self.work / "log").open("a"))
        process = self.stack.enter_context(subprocess.Popen(line.split(), cwd=self.work, stdout=log, stderr=log))
        self.stack.callback(process.kill)

    def attempt(self, line, given=None):
        command = ["kubectl", "--kubeconfig", "config", "--cache-dir", "cache", "--warnings-as-errors", *line.split()]
        return subprocess.run(command, cwd=self.work, input=json.dumps(given), text=True, capture_output=True, check=False)

    def kubectl(self, line, given=None):
        ended = self.attempt(line, given)
        assert ended.returncode == 0, f"kubectl {line}: {ended.stderr}"
        return ended.stdout

    def items(self, kind):
        return json.loads(self.kubectl(f"get {kind} --output json"))["items"]

    def until(self, holds):
        deadline = time.monotonic() + 120
        while not holds():
            assert time.monotonic() < deadline, (self.work / "log").read_text()[-3000:]
            time.sleep(0.5)

    def add_machine(self, name):
        metadata = {"name": name, "labels": {"kubernetes.io/hostname": name}}
        status = {"allocatable": {"cpu": "64", "memory": "256Gi", "pods": "100"}}
        self.kubectl("create -f -", {"apiVersion": "v1", "kind": "Node", "metadata": metadata, "status": status})

    def add_pods(self, stateful_set):
        """Does the work of the controller, with volumes that any machine has."""
        template = stateful_set["spec"]["template"]
        template["spec"].setdefault("volumes", []).append({"name": "data", "emptyDir": {}})
        for number in range(stateful_set["spec"]["replicas"]):
            template["metadata"]["name"] = f"{stateful_set['metadata']['name']}-{number}"
            self.kubectl("create -f -", {"apiVersion": "v1", "kind": "Pod", **template})

    def placed(self):
        """The kind of server and the machine of each pod that has one."""
        pods = [pod for pod in self.items("pods") if "nodeName" in pod["spec"]]
        return sorted((pod["metadata"]["name"].split("-")[0], pod["spec"]["nodeName"]) for pod in pods)


def main():
    with tempfile.TemporaryDirectory() as work, ExitStack() as stack:
        cluster = ControlPlane(Path(work), stack)
        cluster.start("kube-scheduler --kubeconfig config --secure-port 0 --leader-elect=false")
        cluster.kubectl("create namespace store")
        cluster.kubectl("label namespace store pod-security.kubernetes.io/enforce=restricted")
        for name in ("first-start", "viewleaders", "storage", "later-starts"):
            print(cluster.kubectl(f"apply --validate=strict -f {MANIFESTS}/{name}.yaml"), end="")
        print(cluster.kubectl(f"apply --validate=strict --dry-run=server -f {MANIFESTS}/etcd.yaml"), end="")
        machines = ["a", "b"]
        for machine in machines:
            cluster.add_machine(machine)
        for stateful_set in cluster.items("statefulsets"):
            cluster.add_pods(stateful_set)
        for _ in range(2):
            cluster.until(lambda: all(pod["status"].get("conditions") for pod in cluster.items("pods")))
            cluster.until(lambda: len(cluster.placed()) >= 2 * len(machines))
            assert cluster.placed() == [(kind, name) for kind in ("storaged", "viewleader") for name in machines], cluster.placed()
            print(f"{len(machines)} machines have one server of each kind")
            machines.append(chr(ord(machines[-1]) + 1))
            cluster.add_machine(machines[-1])


if __name__ == "__main__":
    main()
