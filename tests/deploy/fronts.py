#!/usr/bin/env python3
"""Upgrades the chart's fronts with Helm, a real scheduler and the real controller of Deployments. No container runs: see README.md."""

import json
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

from chart import LAST_RELEASE, unpack_chart
from containers import DEPLOY
from kubelet import Json
from kubernetes import ControlPlane

CHART = DEPLOY / "helm"
# The tag of an image that can't be pulled.
TYPO = "typo"
# Since long ago, so that minReadySeconds has passed.
READY = {"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": "2020-01-01T00:00:00Z"}]}}


def tag_of(pod: Json) -> str:
    return pod["spec"]["containers"][0]["image"].split(":")[1]


class Fronts:
    def __init__(self, plane: ControlPlane) -> None:
        self.plane = plane

    def helm(self, line: str) -> None:
        subprocess.run(["helm", "--kubeconfig", "config", *line.split()], cwd=self.plane.work, check=True, stdout=subprocess.DEVNULL)

    def pods(self) -> list[Json]:
        """Also does the work of the kubelets."""
        pods = self.plane.items("pods --selector app.kubernetes.io/component=etcd")
        for pod in pods:
            name = pod["metadata"]["name"]
            if "deletionTimestamp" in pod["metadata"]:
                self.plane.attempt(f"delete pod {name} --force --grace-period 0")
            elif "nodeName" in pod["spec"] and pod["status"]["phase"] != "Running" and tag_of(pod) != TYPO:
                self.plane.attempt(f"patch pod {name} --subresource status --patch {json.dumps(READY, separators=(',', ':'))}")
        return pods

    def release(self, tag: str, values: str, chart: Path) -> None:
        self.helm(f"upgrade --install store {chart} --reset-then-reuse-values --set image=ringleader:{tag},jobs.rollout=false,{values}")

    def upgrade(self, tag: str, count: int = 1, values: str = "", chart: Path = CHART) -> None:
        """Returns once all fronts are new, each on a machine of its own."""
        self.release(tag, f"fronts.replicas={count},{values}", chart)
        self.plane.until(lambda: [(tag_of(pod), pod["status"]["phase"]) for pod in self.pods()] == count * [(tag, "Running")])
        assert len({pod["spec"]["nodeName"] for pod in self.pods()}) == count, "two fronts share a machine"

    def survive_a_typo(self) -> None:
        self.release(TYPO, "", CHART)
        self.plane.until(lambda: any(tag_of(pod) == TYPO and "nodeName" in pod["spec"] for pod in self.pods()))
        # The controller ends old pods as soon as it has asked for the new one, and only then counts that.
        self.plane.until(self.has_counted_the_successor)
        wanted = {tag_of(group["spec"]["template"]): group["spec"]["replicas"] for group in self.plane.items("replicasets")}
        assert any(count for tag, count in wanted.items() if tag != TYPO), "no front is left"

    def has_counted_the_successor(self) -> bool:
        (deployment,) = self.plane.items("deployments")
        status = deployment["status"]
        return status["observedGeneration"] == deployment["metadata"]["generation"] and "updatedReplicas" in status

    def clear(self) -> None:
        self.helm("uninstall store")
        self.plane.kubectl("delete replicasets --all")
        self.plane.until(lambda: self.plane.attempt("delete pods --all --force --grace-period 0") and not self.plane.items("pods"))


def on_one_machine(fronts: Fronts, old: Path) -> None:
    fronts.upgrade("old", chart=old)
    fronts.upgrade("A")
    fronts.survive_a_typo()
    fronts.upgrade("B")
    fronts.clear()
    # One of two fronts runs, and it shares its machine with no successor.
    fronts.release("A", "fronts.replicas=2", CHART)
    fronts.plane.until(lambda: any(pod["status"]["phase"] == "Running" for pod in fronts.pods()))
    fronts.upgrade("B")
    fronts.clear()
    # The machine has no room for two of these.
    fronts.upgrade("A", values="fronts.resources.requests.cpu=40")
    fronts.upgrade("B", values="fronts.overlap=false")
    fronts.clear()


def on_three_machines(fronts: Fronts, old: Path) -> None:
    def add_servers() -> None:
        fronts.plane.add_pods(next(found for found in fronts.plane.items("statefulsets") if found["metadata"]["name"] == "viewleader"))
        fronts.plane.until(lambda: sum(kind == "viewleader" for kind, _ in fronts.plane.placed()) == 3)

    fronts.upgrade("old", chart=old)
    add_servers()
    fronts.survive_a_typo()
    fronts.upgrade("A")
    fronts.clear()
    # The servers' other machines are of no use to this front.
    fronts.upgrade("old", values="fronts.nodeSelector.kubernetes\\.io/hostname=a", chart=old)
    add_servers()
    fronts.upgrade("A")
    fronts.clear()

    fronts.upgrade("A")
    fronts.upgrade("B", 3)
    fronts.survive_a_typo()
    fronts.upgrade("C", 3)
    fronts.upgrade("D")


def main() -> None:
    with tempfile.TemporaryDirectory() as work, ExitStack() as stack:
        plane = ControlPlane(Path(work), stack)
        plane.start("kube-scheduler --kubeconfig config --secure-port 0 --leader-elect=false")
        plane.start("kube-controller-manager --kubeconfig config --secure-port 0 --leader-elect=false --controllers deployment,replicaset")
        plane.kubectl("create namespace store")
        old = unpack_chart(LAST_RELEASE, Path(work)) / "deploy/helm"
        for story, new_machines in (on_one_machine, "a"), (on_three_machines, "bc"):
            for name in new_machines:
                plane.add_machine(name)
            story(Fronts(plane), old)
            print(f"{story.__name__} holds", flush=True)


if __name__ == "__main__":
    main()
