#!/usr/bin/env python3
"""Runs the commands of the chart's README as they are written: see README.md.

chart.py PROGRAM [PROGRAM_OF_0.4] [--only install|from_0_4|ipv6]
"""

import argparse
import base64
import gzip
import json
import os
import re
import shutil
import subprocess
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from containers import DEPLOY, Machine, isolated_machine, run
from kubelet import Json, Kubelet
from kubernetes import ControlPlane

RELEASE_0_4 = "38026a86"
IMAGE_OF_0_4 = "REGISTRY/ringleader:0.4"
CONTROLLERS = (
    "statefulset,deployment,replicaset,job,disruption,garbagecollector,namespace,serviceaccount,root-ca-cert-publisher,pvc-protection"
)
DHTCTL = "kubectl exec --namespace store deploy/ringleader-etcd -- /dhtctl"
UPGRADE = "helm upgrade store deploy/helm --namespace store --reset-then-reuse-values"
# Each with a part of its error.
WRONG_VALUES = {
    "storage.replica=4": "replica",
    "front.replicas=1": "front",
    "viewleaders.replicas=2": "replicas",
    "partitions=100": "partitions",
    "founding=no": "founding",
    "fronts.serviceType=Ingress": "serviceType",
    "fronts.memory=lots": "memory",
    "storage.memory=4GiB": "limits.memory",
    "storage.volume=60GB": "volume",
    "storage.volume=60Gi": "Grow the volumes",
    "backup.target=prod": "backup.claim",
    "identity.user=u": "identity.generate",
}


def blocks(readme: str, heading: str = "") -> list[str]:
    section = readme.split(f"## {heading}\n")[1].split("\n## ")[0] if heading else readme
    return re.findall(r"```sh\n(.*?)```", section, re.DOTALL)


class Trial:
    def __init__(self, machine: Machine, stack: ExitStack, old: Path) -> None:
        self.machine, work = machine, machine.work
        run("ip", "link", "set", "lo", "up")
        run("ip", "address", "add", "10.1.0.254/24", "dev", "cluster")
        for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
            del os.environ[name]
        flags = "--authorization-mode RBAC --admission-control-config-file admission"
        security = {"apiVersion": "pod-security.admission.config.k8s.io/v1", "kind": "PodSecurityConfiguration"}
        plugin = {"name": "PodSecurity", "configuration": security | {"defaults": {"enforce": "restricted"}}}
        admission = {"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration", "plugins": [plugin]}
        (work / "admission").write_text(json.dumps(admission))
        self.plane = ControlPlane(work, stack, "10.1.0.254", flags)
        # The commands must name their namespace.
        self.plane.kubectl("config set-context test --namespace default")
        self.plane.start(
            f"kube-controller-manager --kubeconfig config --secure-port 0 --leader-elect=false --controllers {CONTROLLERS} "
            "--root-ca-file apiserver.crt"
        )
        default = {"name": "disks", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}
        disks = {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "provisioner": "test/disks", "allowVolumeExpansion": True}
        self.plane.kubectl("create -f -", disks | {"metadata": default})
        self.kubelet = Kubelet(machine, self.plane, {IMAGE_OF_0_4: old})
        self.readme = (DEPLOY / "helm/README.md").read_text()
        self.home = work / "home"
        (self.home / "bin").mkdir(parents=True)
        (self.home / "deploy").symlink_to(DEPLOY)
        (self.home / "bin/dhtctl").symlink_to(old)
        (self.home / "bin/kubectl").symlink_to(Path(__file__).resolve().with_name("kubectl"))
        self.environment = os.environ | {
            "HOME": str(self.home),
            "KUBECONFIG": str(work / "config"),
            "PATH": f"{self.home}/bin:{os.environ['PATH']}",
            "REAL_KUBECTL": str(shutil.which("kubectl")),
        }

    def begin(self, script: str, directory: Path | None = None) -> subprocess.Popen[str]:
        command = ["bash", "-euo", "pipefail", "-c", script]
        return subprocess.Popen(
            command, cwd=directory or self.home, env=self.environment, text=True, stdout=subprocess.PIPE, stderr=subprocess.PIPE
        )

    def finish(self, process: subprocess.Popen[str]) -> str:
        output, errors = process.communicate()
        self.require(process.returncode == 0, f"{process.args!r}\n{errors}")
        return output

    def shell(self, script: str, directory: Path | None = None) -> str:
        return self.finish(self.begin(script, directory))

    def require(self, holds: bool, what: str) -> None:
        if not holds:
            self.machine.fail(what)

    def until(self, what: str, holds: Callable[[], bool]) -> None:
        end = time.monotonic() + 300
        while not holds():
            self.require(time.monotonic() < end, f"not in time: {what}")
            time.sleep(0.5)

    def follow(self, heading: str) -> str:
        print(f"-- {heading}", flush=True)
        return "".join(self.shell(block) for block in blocks(self.readme, heading))

    def status(self) -> Json:
        return json.loads(self.shell(f"{DHTCTL} status --json"))

    def tenant(self, command: str) -> str:
        """With the secret of the README, at the full name of the service."""
        data = json.loads(self.shell("kubectl get secret etcd-client --namespace shop --output json"))["data"]
        for name, text in data.items():
            (self.home / name).write_bytes(base64.b64decode(text))
        self.require((self.home / "endpoints").read_text() == "https://ringleader-etcd.store.svc:2379", "wrong endpoints")
        flags = "--endpoints https://ringleader-etcd.store.svc.cluster.local:2379 --cacert ca.crt --cert tls.crt --key tls.key"
        return self.shell(f"unshare --mount sh -c 'mount --bind {self.kubelet.hosts} /etc/hosts && etcdctl {flags} {command}'").strip()

    def secrets_with_the_authority(self) -> list[str]:
        key, found = self.kubelet.authority_key, []
        self.require(len(key) > 32, "no pod has got the authority")
        for secret in self.kubelet.ask("GET", "secrets")["items"]:
            text = b"".join(base64.b64decode(value) for value in secret.get("data", {}).values())
            if secret["type"].startswith("helm.sh"):
                text = gzip.decompress(base64.b64decode(text))
            if key.encode() in text or b"authority.json: ew" in text:
                found.append(secret["metadata"]["name"])
        return found

    def upgrade_with_a_pod_down(self, down: str) -> None:
        print(f"-- Upgrade, while {down} is down", flush=True)
        kubelet, kind = self.kubelet, down.split("-")[0]
        kubelet.down.add(down)
        self.until(f"{down} is down", lambda: all(pod.reported == (False, False) for pod in kubelet.pods.values() if pod.name == down))
        kubelet.deleted.clear()
        command, logs = blocks(self.readme, "Upgrade")
        upgrade = self.begin(command)
        self.until("the job has come to it", lambda: down in dict(kubelet.deleted) or upgrade.poll() is not None)
        time.sleep(15)
        taken = [name for name, _ in kubelet.deleted if name.startswith(kind)]
        self.require(taken == [down], f"{taken} were replaced")
        self.require(f"waiting for {down}" in self.shell(logs), "the job doesn't say what it waits for")
        kubelet.down.clear()
        self.finish(upgrade)
        servers = [(name, others) for name, others in kubelet.deleted if re.match("viewleader|storaged", name)]
        self.require([name.split("-")[0] for name, _ in servers] == 3 * ["viewleader"] + 3 * ["storaged"], f"wrong order: {servers}")
        self.require(all(others == 2 for _, others in servers), f"a second pod was taken: {servers}")
        images = {pod.spec["spec"]["containers"][0]["image"] for pod in kubelet.pods.values()}
        self.require(images == {"REGISTRY/ringleader:NEXT"}, f"the images are {images}")

    def clear(self) -> None:
        self.shell("kubectl delete namespace store shop --ignore-not-found")
        for log in self.machine.work.glob("*.log"):
            log.unlink()


def install(trial: Trial) -> None:
    trial.follow("Install")
    trial.tenant("put a 1")
    trial.require(trial.secrets_with_the_authority() == [], "a secret has the authority's key")
    trial.require("Everything is all right" in trial.follow("Look at it"), "it is not all right")
    trial.require(len({front["address"] for front in trial.status()["fronts"]}) == 2, "the fronts have one address")
    warnings = [f"{log.stem}: {line}" for log in trial.machine.work.glob("*.log") for line in log.open() if re.search("WARN|ERROR", line)]
    trial.require(not warnings, "a normal start has warnings:\n" + "".join(warnings))
    trial.require(all(pod.starts == 1 for pod in trial.kubelet.pods.values()), "a pod has crashed")

    revisions = trial.shell("helm history store --namespace store")
    for value, cause in WRONG_VALUES.items():
        refused = trial.begin(f"{UPGRADE} --set {value}")
        errors = refused.communicate()[1]
        trial.require(refused.returncode != 0 and cause in errors, f"{value}: {errors}")
    trial.require(trial.shell("helm history store --namespace store") == revisions, "a wrong value has changed something")

    trial.upgrade_with_a_pod_down("storaged-0")
    trial.kubelet.deleted.clear()
    trial.follow("Grow the volumes")
    trial.require(not any(name.startswith("storaged") for name, _ in trial.kubelet.deleted), "growing has restarted a node")
    trial.require(trial.tenant("get a --print-value-only") == "1", "the tenant has lost its key")


def from_0_4(trial: Trial) -> None:
    old = trial.home / "old"
    old.mkdir()
    trial.shell(f"git -C {DEPLOY.parent} archive {RELEASE_0_4} deploy/helm | tar -x -C {old}")
    for block in blocks((old / "deploy/helm/README.md").read_text()):
        trial.shell(block.replace("REGISTRY/ringleader:VERSION", IMAGE_OF_0_4), old)
    trial.require(len(trial.secrets_with_the_authority()) == 2, "the check doesn't find the key")
    with_user = f"{DHTCTL} --identity-dir /user"
    trial.shell(f"{with_user} setr kept 1")
    trial.upgrade_with_a_pod_down("viewleader-0")
    trial.follow("Your own authority")
    trial.require(trial.secrets_with_the_authority() == [], "a secret has the authority's key")
    trial.require(trial.shell(f"{DHTCTL} getr kept").strip() == "1", "a key is lost")


def ipv6(trial: Trial) -> None:
    """Also with all other options."""
    run("ip", "address", "add", "fd00::ffff/64", "dev", "cluster", "nodad")
    trial.kubelet.has_ipv6 = True
    values = {
        "image": {"repository": "REGISTRY/ringleader"},
        "imagePullSecrets": ["registry"],
        "ipv6": True,
        "identity": {"generate": True},
        "serviceAccount": {"create": True},
        "nodeSelector": {"pool": "state"},
        "tolerations": [{"key": "state", "operator": "Exists"}],
        "extraEnv": [{"name": "DHT_LOG_FORMAT", "value": "json"}],
        "backup": {"target": "prod", "claim": "data-viewleader-0", "nodeSelector": {"pool": "backup"}},
        "storage": {"extraVolumes": [{"name": "more", "emptyDir": {}}], "extraVolumeMounts": [{"name": "more", "mountPath": "/more"}]},
    }
    (trial.home / "values.json").write_text(json.dumps(values))
    trial.shell("helm install store deploy/helm --namespace store --create-namespace --wait --wait-for-jobs --values values.json")
    for line in blocks(trial.readme, "Install")[0].replace("\\\n", "").splitlines()[2:]:
        trial.shell(line)
    trial.tenant("put a 1")
    trial.until("the backup is current", lambda: any(backup["age_ms"] is not None for backup in trial.status()["backups"]))
    for pod in trial.kubelet.pods.values():
        spec, is_job = pod.spec["spec"], pod.kind in ("roll", "identity")
        trial.require(spec["nodeSelector"] == {"pool": "backup" if pod.kind == "backup" else "state"}, f"{pod.name} is misplaced")
        trial.require(spec["imagePullSecrets"] == [{"name": "registry"}] and spec["tolerations"][0]["key"] == "state", pod.name)
        trial.require(is_job or (spec["serviceAccountName"] == "ringleader" and "DHT_LOG_FORMAT" in pod.setting[0]), pod.name)
        trial.require(("/more" in pod.setting[1]) == (pod.kind == "storaged"), f"the volumes of {pod.name}")


def main() -> None:
    stories = {story.__name__: story for story in (install, from_0_4, ipv6)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path)
    parser.add_argument("old", type=Path, nargs="?", help="the program in the image of 0.4; by default the same")
    parser.add_argument("--only", choices=stories)
    arguments = parser.parse_args()
    machine = isolated_machine(arguments.program.resolve())
    with ExitStack() as stack:
        trial = Trial(machine, stack, (arguments.old or arguments.program).resolve())
        for name in [arguments.only] if arguments.only else stories:
            stories[name](trial)
            print(f"{name} holds", flush=True)
            trial.clear()


if __name__ == "__main__":
    main()
