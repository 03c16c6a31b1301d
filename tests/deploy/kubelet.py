"""Stands in for the kubelet, the scheduler, DNS and a provisioner of volumes. It runs each pod as a process of containers.py."""

import base64
import json
import os
import re
import signal
import ssl
import subprocess
import threading
import time
import traceback
import urllib.error
import urllib.request
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from containers import USER, Machine, run
from kubernetes import ControlPlane

Json = Any
OPENER = urllib.request.build_opener(
    urllib.request.ProxyHandler({}),
    urllib.request.HTTPSHandler(context=ssl._create_unverified_context()),
)


class MissingError(Exception):
    """An object or a key that a pod needs doesn't exist yet."""


@dataclass
class Pod:
    spec: Json
    name: str
    uid: str
    log: str
    address: str
    process: subprocess.Popen[bytes] | None = None
    is_ready: bool = False
    reported: Json = None
    starts: int = 0
    has_succeeded: bool = False
    setting: tuple[dict[str, str], dict[str, Path]] = field(default_factory=lambda: ({}, {}))

    @property
    def kind(self) -> str:
        return str(self.spec["metadata"]["labels"]["app.kubernetes.io/component"])


class Kubelet:
    def __init__(self, machine: Machine, plane: ControlPlane, programs: dict[str, Path]) -> None:
        """`programs` has those images that don't contain the program of `machine`."""
        self.machine, self.plane, self.programs = machine, plane, programs
        self.pods: dict[str, Pod] = {}
        self.has_ipv6 = False
        # The names of pods whose machine is down.
        self.down: set[str] = set()
        # The names of pods whose machine doesn't even report that they have ended.
        self.hanging: set[str] = set()
        # Each has room for one pod of those kinds that never share a machine.
        self.machines = 3
        # Each pod that was deleted, with the others of its kind that were ready then.
        self.deleted: list[tuple[str, int]] = []
        self.authority_key = ""
        self.hosts = machine.work / "hosts"
        self.hosts.write_text("")
        self.stopping = threading.Event()
        thread = threading.Thread(target=self.keep_running)
        thread.start()
        plane.stack.callback(thread.join)
        plane.stack.callback(self.stopping.set)

    def ask(self, method: str, path: str, body: Json = None) -> Json:
        content = "application/merge-patch+json" if method == "PATCH" else "application/json"
        request = urllib.request.Request(
            f"https://{self.plane.host}:{self.plane.port}/api/v1/namespaces/store/{path}",
            json.dumps(body).encode() if body is not None else None,
            {"Authorization": "Bearer secret", "Content-Type": content},
            method=method,
        )
        try:
            return json.load(OPENER.open(request, timeout=30))
        except urllib.error.HTTPError as error:
            answer = error.read().decode(errors="replace")
            # Nothing can be created in a namespace that is being deleted, not even a token for a pod that is still there.
            if error.code in (404, 409) or "NamespaceTerminating" in answer:
                raise MissingError(path) from error
            error.add_note(answer)
            raise

    def keep_running(self) -> None:
        try:
            while not self.stopping.wait(0.5):
                specs = self.ask("GET", "pods")["items"]
                # Pods that have ended are deleted without waiting for a kubelet.
                self.pods = {uid: pod for uid, pod in self.pods.items() if any(spec["metadata"]["uid"] == uid for spec in specs)}
                for spec in specs:
                    try:
                        self.look_after(spec)
                    except MissingError:
                        continue
                self.publish_names()
        except Exception:  # noqa: BLE001
            traceback.print_exc()
            os._exit(1)

    def has_room(self, spec: Json) -> bool:
        # The scheduler also obeys the rules of the pods that are there already.
        return sum(avoids(spec, pod.spec) or avoids(pod.spec, spec) for pod in self.pods.values()) < self.machines

    def admit(self, spec: Json) -> Pod:
        name, uid = spec["metadata"]["name"], spec["metadata"]["uid"]
        self.ask("POST", f"pods/{name}/binding", {"metadata": {"name": name}, "target": {"name": "machine"}})
        log = f"{name}.{uid[:4]}"
        self.machine.add_host(log)
        number, address = len(self.machine.hosts), self.machine.hosts[log]
        if self.has_ipv6:
            address = f"fd00::{number}"
            run("ip", "-n", f"c{number}", "address", "add", f"{address}/64", "dev", "eth0", "nodad")
        self.pods[uid] = Pod(spec, name, uid, log, address)
        return self.pods[uid]

    def look_after(self, spec: Json) -> None:
        uid, is_deleted = spec["metadata"]["uid"], "deletionTimestamp" in spec["metadata"]
        if uid not in self.pods:
            if not is_deleted and "nodeName" not in spec["spec"] and self.has_room(spec):
                self.admit(spec)
            return
        pod = self.pods[uid]
        if is_deleted and pod.name in self.hanging:
            return
        if is_deleted:
            others = [other for other in self.pods.values() if other.kind == pod.kind and other is not pod]
            self.deleted.append((pod.name, sum(other.is_ready for other in others)))
        if (is_deleted or pod.name in self.down) and pod.process:
            pod.process.send_signal(signal.SIGTERM if is_deleted else signal.SIGKILL)
            pod.process.wait(60)
            pod.process = None
        if is_deleted:
            del self.pods[uid]
            self.ask("DELETE", f"pods/{pod.name}", {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}})
            return
        code = pod.process.poll() if pod.process else -1
        pod.has_succeeded = code == 0 and spec["spec"]["restartPolicy"] == "OnFailure"
        if code is not None and not pod.has_succeeded and pod.name not in self.down:
            self.start(pod)
        pod.is_ready = self.probe(pod)
        self.report(pod)

    def publish_names(self) -> None:
        lines = []
        for pod in self.pods.values():
            if "subdomain" in pod.spec["spec"]:
                lines.append(f"{pod.address} {pod.name}.{pod.spec['spec']['subdomain']}.store.svc\n")
            elif pod.kind == "etcd" and pod.is_ready:
                lines.append(f"{pod.address} ringleader-etcd.store.svc ringleader-etcd.store.svc.cluster.local\n")
        # In place, because it is mounted, and never empty in between.
        with self.hosts.open("r+") as file:
            file.write("".join(lines).ljust(4096, "\n"))

    def start(self, pod: Pod) -> None:
        (container,) = pod.spec["spec"]["containers"]
        volumes = {volume["name"]: volume for volume in pod.spec["spec"]["volumes"]}
        mounts = {mount["mountPath"]: self.volume(pod, volumes[mount["name"]]) for mount in container["volumeMounts"]}
        mounts |= {"/etc/hosts": self.hosts, "/dhtctl": self.programs.get(container["image"], self.machine.program)}
        variables = self.variables(pod, container)
        self.publish_names()
        pod.setting = (variables, mounts)
        self.machine.start(pod.log, [expand(word, variables) for word in container["args"]], variables, mounts)
        pod.process = self.machine.running[pod.log]
        pod.starts += 1
        command = self.machine.command(pod.log, [], variables, mounts)
        (self.machine.work / f"{pod.name}.exec").write_text(json.dumps(command))

    def variables(self, pod: Pod, container: Json) -> dict[str, str]:
        # Those of the image, and a directory in place of its working directory.
        variables = {"DHT_IDENTITY_DIR": "/identity", "DHT_DATA_DIR": "/data/server"}
        variables |= {"KUBERNETES_SERVICE_HOST": self.plane.host, "KUBERNETES_SERVICE_PORT": str(self.plane.port)}
        for source in container.get("envFrom", []):
            variables |= self.ask("GET", f"configmaps/{source['configMapRef']['name']}")["data"]
        fields = {"metadata.name": pod.name, "metadata.namespace": "store", "status.podIP": pod.address}
        for variable in container.get("env", []):
            source = variable.get("valueFrom", {})
            if "fieldRef" in source:
                variables[variable["name"]] = fields.get(source["fieldRef"]["fieldPath"], "")
            elif "secretKeyRef" in source:
                if files := self.secret(source["secretKeyRef"]):
                    variables[variable["name"]] = files[source["secretKeyRef"]["key"]]
            else:
                variables[variable["name"]] = expand(variable["value"], variables)
        return variables

    def secret(self, source: Json) -> dict[str, str]:
        try:
            data = self.ask("GET", f"secrets/{source.get('secretName') or source['name']}").get("data", {})
        except MissingError:
            if source.get("optional"):
                return {}
            raise
        files = {key: base64.b64decode(text).decode() for key, text in data.items()}
        if "authority.json" in files:
            self.authority_key = json.loads(files["authority.json"])["key"]
        return {item["path"]: files[item["key"]] for item in source["items"]} if "items" in source else files

    def files(self, pod: Pod, source: Json) -> dict[str, str]:
        if "projected" in source:
            return {name: text for part in source["projected"]["sources"] for name, text in self.files(pod, part).items()}
        if "secret" in source:
            return self.secret(source["secret"])
        if "configMap" in source:
            return dict(self.ask("GET", f"configmaps/{source['configMap']['name']}")["data"])
        if "serviceAccountToken" in source:
            issued = self.ask("POST", f"serviceaccounts/{pod.spec['spec']['serviceAccountName']}/token", {"spec": {}})
            return {"token": issued["status"]["token"]}
        return {"namespace": "store"}

    def volume(self, pod: Pod, volume: Json) -> Path:
        if "persistentVolumeClaim" in volume:
            path = f"persistentvolumeclaims/{volume['persistentVolumeClaim']['claimName']}"
            claim = self.ask("PATCH", f"{path}/status", {"status": {"phase": "Bound"}})
            return Path(self.machine.volume(claim["metadata"]["uid"], fs_group=True))
        if "emptyDir" in volume:
            return Path(self.machine.volume(f"{pod.uid}-{volume['name']}", fs_group=True))
        files = self.files(pod, volume)
        directory = Path(self.machine.work / "secrets" / pod.uid / str(pod.starts) / volume["name"])
        directory.mkdir(parents=True, exist_ok=True)
        for name, text in files.items():
            (directory / name).write_text(text)
            (directory / name).chmod(0o440)
            os.chown(directory / name, 0, USER)
        return directory

    def probe(self, pod: Pod) -> bool:
        (container,) = pod.spec["spec"]["containers"]
        is_running = pod.process is not None and pod.process.poll() is None
        if not is_running or "readinessProbe" not in container:
            return is_running
        probe = container["readinessProbe"]["httpGet"]
        (port,) = [port["containerPort"] for port in container["ports"] if port["name"] == probe["port"]]
        host = f"[{pod.address}]" if ":" in pod.address else pod.address
        try:
            OPENER.open(f"{probe['scheme'].lower()}://{host}:{port}{probe['path']}", timeout=2).close()
        except OSError:
            return False
        return True

    def report(self, pod: Pod) -> None:
        state = (pod.has_succeeded, pod.is_ready)
        if state == pod.reported:
            return
        ready = {"type": "Ready", "status": str(pod.is_ready), "lastTransitionTime": time.strftime("%FT%TZ", time.gmtime())}
        status = {"phase": "Succeeded" if pod.has_succeeded else "Running", "conditions": [ready]}
        self.ask("PATCH", f"pods/{pod.name}/status", {"status": status})
        pod.reported = state


def avoids(spec: Json, other: Json) -> bool:
    """Whether the anti-affinity of a pod matches another pod. Of the operators, it knows only DoesNotExist."""
    labels = other["metadata"]["labels"]
    terms = spec["spec"].get("affinity", {}).get("podAntiAffinity", {}).get("requiredDuringSchedulingIgnoredDuringExecution", [])
    return any(
        selector["matchLabels"].items() <= labels.items()
        and all(rule["key"] not in labels for rule in selector.get("matchExpressions", []))
        for selector in (term["labelSelector"] for term in terms)
    )


def expand(text: str, variables: dict[str, str]) -> str:
    return re.sub(r"\$\((\w+)\)", lambda name: variables[name[1]], text)
