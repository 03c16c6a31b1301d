#!/usr/bin/env python3
"""Runs the commands of the chart's README as they are written: see README.md.

chart.py PROGRAM [--program-of-0-7 PROGRAM] [--only STORY...]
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
from collections.abc import Callable, Collection
from contextlib import ExitStack
from pathlib import Path

from containers import DEPLOY, Machine, isolated_machine, run
from kubelet import Json, Kubelet
from kubernetes import ControlPlane

LAST_RELEASE = "a02ca541"
IMAGE_OF_0_7 = "REGISTRY/ringleader:0.7"
CRASHING_IMAGE = "REGISTRY/ringleader:CRASHES"
CONTROLLERS = (
    "statefulset,deployment,replicaset,job,disruption,garbagecollector,namespace,serviceaccount,root-ca-cert-publisher,pvc-protection"
)
DHTCTL = "kubectl exec --namespace store deploy/ringleader-etcd -- /dhtctl"
UPGRADE = "helm upgrade store deploy/helm --namespace store --reset-then-reuse-values"
WAIT = "--wait --wait-for-jobs --timeout 5m"
HOLD = """--set-json 'viewleaders.extraEnv=[{"name":"DHT_HOLD_PROTOCOL_LEVEL","value":"0.7"}]'"""
# For one machine.
SMALL = "identity.generate=true,partitions=16,viewleaders.replicas=1,storage.replicas=1,replication=1,fronts.replicas=1"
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
    "image.repository=r,image.tag=-1": "tag",
    "podLabels.team=7": "team",
    "storage.affinity.nodeAfinity=x": "nodeAfinity",
    "'fronts.podLabels.app\\.kubernetes\\.io/name=x'": "podLabels",
}


def blocks(readme: str, heading: str = "") -> list[str]:
    section = readme.split(f"## {heading}\n")[1].split("\n## ")[0] if heading else readme
    return re.findall(r"```sh\n(.*?)```", section, re.DOTALL)


def unpack_chart(release: str, parent: Path) -> Path:
    """Returns a directory that has the release's deploy/helm."""
    directory = parent / release
    directory.mkdir(exist_ok=True)
    archive = subprocess.check_output(["git", "-C", DEPLOY.parent, "archive", release, "deploy/helm"])
    subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)
    return directory


class Trial:
    def __init__(self, machine: Machine, stack: ExitStack, program: Path) -> None:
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
        self.kubelet = Kubelet(machine, self.plane, {CRASHING_IMAGE: Path("/usr/bin/false")})
        self.readme = (DEPLOY / "helm/README.md").read_text()
        self.home = work / "home"
        (self.home / "bin").mkdir(parents=True)
        (self.home / "deploy").symlink_to(DEPLOY)
        (self.home / "bin/dhtctl").symlink_to(program)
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
        self.compare("REGISTRY/ringleader:NEXT")

    def differences(self, image: str, kinds: Collection[str] | None = None) -> list[str]:
        """The pods that run another image, and the servers that differ from their StatefulSet or are missing."""
        pods = [pod for pod in self.kubelet.ask("GET", "pods")["items"] if pod["status"]["phase"] != "Succeeded"]
        pods = [pod for pod in pods if kinds is None or pod["metadata"]["labels"]["app.kubernetes.io/component"] in kinds]
        wrong = [pod["metadata"]["name"] for pod in pods if pod["spec"]["containers"][0]["image"] != image]
        revisions = {pod["metadata"]["name"]: pod["metadata"]["labels"].get("controller-revision-hash") for pod in pods}
        for servers in self.plane.items("statefulsets --namespace store"):
            names = [f"{servers['metadata']['name']}-{number}" for number in range(servers["spec"]["replicas"])]
            wrong += [name for name in names if revisions.get(name) != servers["status"]["updateRevision"]]
        return wrong

    def compare(self, image: str) -> None:
        """Just after Helm has waited. It doesn't wait until old pods of a Deployment have ended."""
        outdated = self.differences(image, ("viewleader", "storaged"))
        self.require(not outdated, f"{outdated} differ from the release with {image}")
        self.until(f"all pods run {image}", lambda: not self.differences(image))

    def log_of(self, name: str) -> str:
        return "".join(log.read_text() for log in self.machine.work.glob(f"{name}*.log"))

    def unpack_chart(self, release: str) -> Path:
        return unpack_chart(release, self.home)

    def install_small(self, image: str, directory: Path | None = None) -> None:
        self.kubelet.machines = 1
        self.shell(f"helm install store deploy/helm --namespace store --create-namespace {WAIT} --set image={image},{SMALL}", directory)
        self.shell(f"{UPGRADE} {WAIT} --set founding=false", directory)

    def clear(self) -> None:
        self.shell("kubectl delete namespace store shop --ignore-not-found")
        self.kubelet.machines = 3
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


def own_authority(trial: Trial) -> None:
    """Helm stores the key with each revision, and the README's commands must remove it from all."""
    trial.shell("dhtctl --identity-dir id cert init --valid 3650d")
    files = "identity.authority=id/authority.json,identity.host=id/host.json,identity.user=id/user.json"
    trial.shell(
        f"helm install store deploy/helm --namespace store --create-namespace {WAIT} "
        f"--set image=REGISTRY/ringleader:A,partitions=16 --set-file {files}"
    )
    trial.require(len(trial.secrets_with_the_authority()) == 2, "the check doesn't find the key")
    trial.shell(f"{DHTCTL} setr kept 1")
    trial.upgrade_with_a_pod_down("viewleader-0")
    trial.follow("Your own authority")
    trial.require(trial.secrets_with_the_authority() == [], "a secret has the authority's key")
    trial.require(trial.shell(f"{DHTCTL} getr kept").strip() == "1", "a key is lost")


def rollout_off_and_on(trial: Trial) -> None:
    """The job that switches it on must not stay an owner of the field that it changes."""
    trial.install_small("REGISTRY/ringleader:A")
    for image, rolls in ("B", "false"), ("C", "true"), ("D", "false"):
        trial.shell(f"{UPGRADE} {WAIT} --set image=REGISTRY/ringleader:{image},jobs.rollout={rolls}")
        trial.until("the servers are replaced", lambda image=image: not trial.differences(f"REGISTRY/ringleader:{image}"))


def to_and_from_0_7(trial: Trial) -> None:
    """Back while the protocol level is held, and then forwards for good."""
    trial.install_small(IMAGE_OF_0_7, trial.unpack_chart(LAST_RELEASE))
    trial.shell(f"{DHTCTL} setr kept 1")
    trial.shell(f"{UPGRADE} {WAIT} {HOLD} --set image=REGISTRY/ringleader:A")
    trial.compare("REGISTRY/ringleader:A")
    trial.shell(f"helm rollback store --namespace store {WAIT}")
    trial.compare(IMAGE_OF_0_7)
    trial.shell(f"{UPGRADE} {WAIT} --set image=REGISTRY/ringleader:B")
    trial.until("the protocol level has risen", lambda: trial.status()["protocol_level"] == "0.8")
    trial.require(trial.shell(f"{DHTCTL} getr kept").strip() == "1", "a key is lost")


def rendered(trial: Trial) -> None:
    """As a GitOps tool that deletes nothing."""
    trial.kubelet.machines = 1
    trial.shell("kubectl create namespace store")

    def apply(tag: str, founding: str) -> None:
        values = f"image=REGISTRY/ringleader:{tag},founding={founding},{SMALL}"
        trial.shell(f"helm template store deploy/helm --namespace store --set {values} | kubectl apply --namespace store -f -")

    for tag, founding in ("A", "true"), ("A", "false"), ("B", "false"), ("A", "false"):
        apply(tag, founding)
        trial.shell("kubectl wait --namespace store --for condition=complete job --all --timeout 5m")
        trial.until(f"all pods run {tag}", lambda tag=tag: not trial.differences(f"REGISTRY/ringleader:{tag}"))
        trial.require(bool(trial.secrets_with_the_authority()) == (founding == "true"), f"the authority, with founding={founding}")

    trial.shell("kubectl delete --namespace store statefulsets,deployments,jobs,pvc --all")
    apply("A", "true")
    trial.until("the viewleader names what it lacks", lambda: "no authority.json" in trial.log_of("viewleader-0"))


def cure(trial: Trial) -> None:
    trial.install_small("REGISTRY/ringleader:A")
    trial.shell(f"{UPGRADE} --set image={CRASHING_IMAGE},jobs.image=REGISTRY/ringleader:A")
    trial.until("the viewleader crashes", lambda: any(pod.kind == "viewleader" and pod.starts > 2 for pod in trial.kubelet.pods.values()))
    trial.kubelet.hanging.add("viewleader-0")
    upgrade = trial.begin(f"{UPGRADE} {WAIT} --set image=REGISTRY/ringleader:B,jobs.image=")
    trial.until("the pod that hangs is named", lambda: "waiting for viewleader-0 to end" in trial.log_of("ringleader-roll"))
    trial.kubelet.hanging.clear()
    trial.finish(upgrade)
    trial.compare("REGISTRY/ringleader:B")


def start_over(trial: Trial) -> None:
    trial.install_small("REGISTRY/ringleader:A")
    *steps, last_step = blocks(trial.readme, "Start over")[0].splitlines()
    trial.shell("\n".join(steps))
    errors = trial.begin(f"helm install store deploy/helm --namespace store --set {SMALL}").communicate()[1]
    trial.require(last_step in errors, f"the second install says: {errors}")
    trial.shell(last_step)
    trial.install_small("REGISTRY/ringleader:A")
    trial.compare("REGISTRY/ringleader:A")

    print("-- a restore of more than fits into its memory", flush=True)
    trial.shell(f"{UPGRADE} {WAIT} --set backup.target=prod,backup.claim=data-viewleader-0")
    with (trial.home / "keys").open("w") as keys:
        keys.writelines(json.dumps({"key": f"big/{number}", "value": os.urandom(250_000).hex()}) + "\n" for number in range(300))
    trial.shell(f"{DHTCTL} import --timeout 60s < keys")
    imported = time.monotonic()

    def is_saved() -> bool:
        ages_ms = [backup["age_ms"] for backup in json.loads(trial.begin(f"{DHTCTL} status --json").communicate()[0])["backups"]]
        return any(age_ms is not None and age_ms / 1000 < time.monotonic() - imported - 1 for age_ms in ages_ms)

    trial.until("the backup has the keys", is_saved)
    trial.shell("kubectl exec --namespace store deploy/ringleader-backup -- /dhtctl restore /volume/prod --prefix big/ --yes")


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
        "podLabels": {"team": "data"},
        "podAnnotations": {"mesh": "off"},
        "affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": []}},
        "priorityClassName": "state",
        "podSecurityContext": {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}},
        "fronts": {"serviceAnnotations": {"balancer": "internal"}},
        "extraEnv": [{"name": "DHT_LOG_FORMAT", "value": "json"}],
        "backup": {"target": "prod", "claim": "data-viewleader-0", "nodeSelector": {"pool": "backup"}},
        "storage": {"extraVolumes": [{"name": "more", "emptyDir": {}}], "extraVolumeMounts": [{"name": "more", "mountPath": "/more"}]},
    }
    trial.shell("kubectl create priorityclass state --value 1000")
    (trial.home / "values.json").write_text(json.dumps(values))
    trial.shell("helm install store deploy/helm --namespace store --create-namespace --wait --wait-for-jobs --values values.json")
    for line in blocks(trial.readme, "Install")[0].replace("\\\n", "").splitlines()[2:]:
        trial.shell(line)
    trial.tenant("put a 1")
    trial.until("the backup is current", lambda: any(backup["age_ms"] is not None for backup in trial.status()["backups"]))
    for pod in trial.kubelet.pods.values():
        spec, is_job = pod.spec["spec"], pod.kind in ("control", "roll", "identity")
        trial.require(spec["nodeSelector"] == {"pool": "backup" if pod.kind == "backup" else "state"}, f"{pod.name} is misplaced")
        trial.require(spec["imagePullSecrets"] == [{"name": "registry"}] and spec["tolerations"][0]["key"] == "state", pod.name)
        trial.require(is_job or (spec["serviceAccountName"] == "ringleader" and "DHT_LOG_FORMAT" in pod.setting[0]), pod.name)
        trial.require(("/more" in pod.setting[1]) == (pod.kind == "storaged"), f"the volumes of {pod.name}")
        trial.require(pod.spec["metadata"]["labels"]["team"] == "data" and pod.spec["metadata"]["annotations"]["mesh"] == "off", pod.name)
        trial.require(spec["priority"] == 1000 and "runAsUser" not in spec["securityContext"], pod.name)
        is_exclusive = pod.kind in ("viewleader", "storaged", "etcd")
        trial.require("nodeAffinity" in spec["affinity"] and ("podAntiAffinity" in spec["affinity"]) == is_exclusive, pod.name)
    services = trial.kubelet.ask("GET", "services")["items"]
    annotated = [service["metadata"]["name"] for service in services if "balancer" in service["metadata"]["annotations"]]
    trial.require(annotated == ["ringleader-etcd"], f"{annotated} have the annotation")


def main() -> None:
    in_order = (install, own_authority, rollout_off_and_on, to_and_from_0_7, rendered, cure, start_over, ipv6)
    stories = {story.__name__: story for story in in_order}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path)
    parser.add_argument("--program-of-0-7", type=Path, help="by default the same")
    parser.add_argument("--only", choices=stories, nargs="+")
    arguments = parser.parse_args()
    machine = isolated_machine(arguments.program.resolve())
    with ExitStack() as stack:
        trial = Trial(machine, stack, arguments.program.resolve())
        trial.kubelet.programs[IMAGE_OF_0_7] = (arguments.program_of_0_7 or arguments.program).resolve()
        for name in arguments.only or stories:
            stories[name](trial)
            print(f"{name} holds", flush=True)
            trial.clear()


if __name__ == "__main__":
    main()
