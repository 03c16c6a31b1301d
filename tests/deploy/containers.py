#!/usr/bin/env python3
"""Runs the Compose file and the Kubernetes manifests without Docker and Kubernetes: see README.md.

Each container is a process with its own network address and file system, and with the command, the variables and the volumes
that the file gives it.

    containers.py PROGRAM compose|kubernetes
"""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import yaml

DEPLOY = Path(__file__).resolve().parents[2] / "deploy"
USER = 10001
READY_MAX_S = 90


def run(*command, **options):
    return subprocess.run([str(word) for word in command], check=True, **options)


class Machine:
    """The containers, their addresses, and their volumes."""

    def __init__(self, program, work):
        self.program, self.work = program, work
        self.running, self.hosts, self.roots = {}, {}, 0
        # `ip netns` keeps its names there.
        run("mount", "-t", "tmpfs", "tmpfs", "/run")
        run("ip", "link", "add", "cluster", "type", "bridge")
        run("ip", "link", "set", "cluster", "up")

    def volume(self, name, fs_group):
        path = self.work / "volumes" / name
        if not path.exists():
            path.mkdir(parents=True)
            # Docker gives a new volume the owner of the image's directory, Kubernetes only its group.
            os.chown(path, 0 if fs_group else USER, USER)
            path.chmod(0o2775 if fs_group else 0o755)
        return path

    def add_host(self, name):
        """Gives a container an address, before any container starts: all share one list of names."""
        number = len(self.hosts) + 1
        self.hosts[name] = f"10.1.0.{number}"
        run("ip", "netns", "add", f"c{number}")
        run(
            "ip",
            "link",
            "add",
            f"c{number}",
            "master",
            "cluster",
            "type",
            "veth",
            "peer",
            "name",
            "eth0",
            "netns",
            f"c{number}",
        )
        run("ip", "link", "set", f"c{number}", "up")
        run("ip", "-n", f"c{number}", "address", "add", f"10.1.0.{number}/24", "dev", "eth0")
        run("ip", "-n", f"c{number}", "link", "set", "eth0", "up")
        run("ip", "-n", f"c{number}", "link", "set", "lo", "up")

    def command(self, name, arguments, variables, mounts):
        self.roots += 1
        root = self.work / "roots" / str(self.roots)
        (root / "etc").mkdir(parents=True)
        (root / "etc/hosts").write_text("".join(f"{ip} {host}\n" for host, ip in self.hosts.items()))
        script, mounts = [], {"/dhtctl": self.program, **mounts}
        # Only needed if the program is not static.
        mounts |= {path: Path(path) for path in ["/usr", "/lib", "/lib64"]}
        for inside, outside in mounts.items():
            target = root / inside.lstrip("/")
            target.touch() if outside.is_file() else target.mkdir(parents=True)
            options = "-o ro" if outside.is_relative_to(self.work / "secrets") else ""
            script.append(f"mount --bind {options} '{outside}' '{target}'")
        script.append('exec "$@"')
        number = list(self.hosts).index(name) + 1
        variables = [f"{key}={value}" for key, value in variables.items()]
        chroot = ["/usr/sbin/chroot", f"--userspec={USER}:{USER}", str(root), "/dhtctl", *arguments]
        return [
            "ip",
            "netns",
            "exec",
            f"c{number}",
            "unshare",
            "--mount",
            "bash",
            "-ec",
            "; ".join(script),
            "bash",
            "env",
            "--ignore-environment",
            *variables,
            *chroot,
        ]

    def start(self, name, *what):
        log = open(self.work / f"{name}.log", "ab")
        self.running[name] = subprocess.Popen(self.command(name, *what), stdout=log, stderr=log)

    def stop(self, name):
        process = self.running.pop(name)
        process.send_signal(signal.SIGTERM)
        process.wait(60)

    def fail(self, why):
        print(f"failed: {why}", file=sys.stderr)
        for log in sorted(self.work.glob("*.log")):
            print(f"--- {log.stem}", *log.read_text().splitlines()[-6:], sep="\n", file=sys.stderr)
        sys.exit(1)

    def ask(self, name, arguments, variables, mounts):
        done = subprocess.run(self.command(name, arguments, variables, mounts), capture_output=True, text=True)
        return done.returncode, done.stdout.strip(), done.stderr.strip()

    def wait_ready(self, dhtctl, leaders, nodes):
        """Waits until all servers are there and every partition has all of its replicas."""
        end, status = time.monotonic() + READY_MAX_S, ""
        while time.monotonic() < end:
            code, out, err = dhtctl("status", "--output", "json")
            status = out or err
            if code == 0:
                now = json.loads(out)
                members = [leader for leader in now["leaders"] if leader["role"] in ("leader", "follower")]
                alive = [node for node in now["nodes"] if node["alive"]]
                if len(members) == leaders and len(alive) == nodes:
                    return
            time.sleep(0.5)
        self.fail(f"not ready: {status}")


def compose(machine):
    services = yaml.safe_load((DEPLOY / "container/compose.yaml").read_text())["services"]
    for name in services:
        machine.add_host(name)

    def what(service, command=None):
        volumes = dict(reversed(volume.split(":")) for volume in service["volumes"])
        mounts = {inside: machine.volume(name, fs_group=False) for inside, name in volumes.items()}
        variables = {"DHT_IDENTITY_DIR": "/identity", **service["environment"]}
        # A working directory can't be given to chroot.
        variables.setdefault("DHT_DATA_DIR", "/data/server")
        return command or service["command"].split(), variables, mounts

    def dhtctl(*command):
        return machine.ask("dhtctl", *what(services["dhtctl"], command))

    if dhtctl("cert", "init")[0] != 0:
        machine.fail("dhtctl cert init")
    for name, service in services.items():
        if "profiles" not in service:
            machine.start(name, *what(service))
    machine.wait_ready(dhtctl, 3, 3)
    if dhtctl("setr", "hello", "world")[0] != 0 or dhtctl("getr", "hello")[1] != "world":
        machine.fail("can't write and read")
    print("the Compose file works")


class Kubernetes:
    def __init__(self, machine):
        self.machine, self.objects, self.secrets = machine, {}, {}

    def apply(self, *files):
        for file in files:
            for item in yaml.safe_load_all((DEPLOY / "kubernetes" / file).read_text()):
                self.objects[item["kind"], item["metadata"]["name"]] = item

    def add_hosts(self, files):
        """All pods need an address before the first one starts."""
        for file in files:
            for item in yaml.safe_load_all((DEPLOY / "kubernetes" / file).read_text()):
                if item["kind"] == "StatefulSet":
                    for number in range(item["spec"]["replicas"]):
                        self.machine.add_host(f"{item['metadata']['name']}-{number}.{item['spec']['serviceName']}.store.svc")

    def pods(self, name):
        stateful_set = self.objects["StatefulSet", name]["spec"]
        return [f"{name}-{number}.{stateful_set['serviceName']}.store.svc" for number in range(stateful_set["replicas"])]

    def what(self, pod, command=None):
        """Command, variables and volumes of a pod."""
        pod_name = pod.split(".")[0]
        owner = self.objects.get(("Deployment", pod_name)) or self.objects["StatefulSet", pod_name.rsplit("-", 1)[0]]
        spec = owner["spec"]["template"]["spec"]
        (container,) = spec["containers"]
        variables = {"DHT_IDENTITY_DIR": "/identity"}
        for source in container.get("envFrom", []):
            variables |= self.objects["ConfigMap", source["configMapRef"]["name"]]["data"]
        for variable in container["env"]:
            source = variable.get("valueFrom", {})
            if "fieldRef" in source:
                value = {"metadata.name": pod_name, "metadata.namespace": "store"}.get(source["fieldRef"]["fieldPath"], "")
            elif "secretKeyRef" in source:
                secret = self.secrets.get(source["secretKeyRef"]["name"])
                if secret is None and source["secretKeyRef"].get("optional"):
                    continue
                value = secret[source["secretKeyRef"]["key"]]
            else:
                value = re.sub(r"\$\((\w+)\)", lambda name: variables[name[1]], variable["value"])
            variables[variable["name"]] = value
        variables.setdefault("DHT_DATA_DIR", "/data/server")
        mounts = {}
        secrets = {volume["name"]: volume["secret"]["secretName"] for volume in spec.get("volumes", []) if "secret" in volume}
        for mount in container["volumeMounts"]:
            if mount["name"] in secrets:
                path = self.machine.work / "secrets" / pod / mount["name"]
                # A further command runs in the same pod, whose server may be reading these files.
                if command is None:
                    self.write_secret(secrets[mount["name"]], path)
            else:
                path = self.machine.volume(f"{mount['name']}-{pod}", fs_group=True)
            mounts[mount["mountPath"]] = path
        arguments = [re.sub(r"\$\((\w+)\)", lambda name: variables[name[1]], word) for word in container["args"]]
        return command or arguments, variables, mounts

    def write_secret(self, secret: str, path: Path) -> None:
        shutil.rmtree(path, ignore_errors=True)
        path.mkdir(parents=True)
        for name, content in self.secrets.get(secret, {}).items():
            (path / name).write_text(content)
            (path / name).chmod(0o440)
            os.chown(path / name, 0, USER)

    def start(self, pod):
        self.machine.start(pod, *self.what(pod))


def kubernetes(machine):
    cluster = Kubernetes(machine)
    cluster.add_hosts(["viewleaders.yaml", "storage.yaml"])
    machine.add_host("operator")
    home = machine.volume("home", fs_group=False)
    leaders = ",".join(f"viewleader-{number}.viewleader.store.svc:39000" for number in range(3))

    def dhtctl(*command):
        variables = {"DHT_IDENTITY_DIR": "/home/authority", "DHT_LEADERS": leaders}
        return machine.ask("operator", command, variables, {"/home": home})

    # The steps of deploy/kubernetes/README.md.
    dhtctl("cert", "init")
    files = [path for path in (home / "authority").iterdir() if path.is_file()]
    cluster.secrets["ringleader-authority"] = {path.name: path.read_text() for path in files}
    cluster.apply("first-start.yaml", "viewleaders.yaml")
    for pod in cluster.pods("viewleader"):
        cluster.start(pod)
    first = "viewleader-0.viewleader.store.svc"
    create = [
        "--identity-dir",
        "/authority",
        "--leaders",
        f"{first}:39000",
        "token",
        "create",
        "--join",
        "--uses",
        "100",
        "--ttl",
        "30d",
    ]
    code, token, error = machine.ask(first, *cluster.what(first, create))
    if code != 0:
        machine.fail(f"no token: {error}")
    cluster.secrets["ringleader-join"] = {"token": token + "\n"}
    cluster.apply("storage.yaml")
    for pod in cluster.pods("storaged"):
        cluster.start(pod)
    machine.wait_ready(dhtctl, 3, 3)
    cluster.apply("later-starts.yaml")
    del cluster.secrets["ringleader-authority"]
    for pod in cluster.pods("viewleader"):
        machine.stop(pod)
        cluster.start(pod)
        machine.wait_ready(dhtctl, 3, 3)
    print("the Kubernetes manifests work")

    # As in docs/operate/operations.md: a viewleader has lost its volume.
    lost = "viewleader-1.viewleader.store.svc"
    machine.stop(lost)
    shutil.rmtree(machine.volume(f"data-{lost}", fs_group=True))
    # The others may have to elect a leader first.
    code, _, error = dhtctl("leaders", "remove", f"{lost}:39000", "--timeout", "60s")
    if code != 0:
        machine.fail(f"can't remove the lost viewleader: {error}")
    cluster.start(lost)
    machine.wait_ready(dhtctl, 3, 3)
    print("a viewleader with an empty volume joins again")


def isolated_machine(program: Path) -> Machine:
    """Runs this script again with a network and a file system of its own, and returns only there."""
    if os.environ.get("RINGLEADER_TEST_DIRECTORY") is None:
        if os.geteuid() != 0:
            sys.exit("run this as root: it creates namespaces")
        with tempfile.TemporaryDirectory() as work:
            Path(work).chmod(0o755)
            # All processes end with the first one of the namespace.
            unshare = ["unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
            environment = {**os.environ, "RINGLEADER_TEST_DIRECTORY": work}
            sys.exit(subprocess.run([*unshare, sys.executable, "-B", *sys.argv], env=environment).returncode)
    return Machine(program, Path(os.environ["RINGLEADER_TEST_DIRECTORY"]))


def main():
    {"compose": compose, "kubernetes": kubernetes}[sys.argv[2]](isolated_machine(Path(sys.argv[1]).resolve()))


if __name__ == "__main__":
    main()
