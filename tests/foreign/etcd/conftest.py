"""A cluster with two fronts: either those of the playground, or encrypted ones in a cluster with users."""

import json
import os
import random
import signal
import socket
import subprocess
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

DHTCTL = os.environ["DHTCTL"]


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


def until(holds, seconds=60):
    deadline = time.monotonic() + seconds
    while not (result := holds()):
        assert time.monotonic() < deadline, f"still waiting after {seconds} s"
        time.sleep(0.2)
    return result


def end(process):
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


class Cluster:
    """Commands are lines that are split at spaces. They run in `work`, where their logs are."""

    def __init__(self, work, stack, is_secure):
        self.work, self.stack, self.is_secure = work, stack, is_secure
        self.env = {name: value for name, value in os.environ.items() if not name.startswith(("DHT_", "ETCD"))}
        self.env["PATH"] = f"{work}{os.pathsep}{self.env['PATH']}"
        (work / "dhtctl").symlink_to(DHTCTL)
        flags = f"--port-base {random.randrange(14000, 19000)} {'' if is_secure else '--etcd'}"
        playground = self.start("playground", f"dhtctl playground --leaders 1 --restart --data-dir cluster {flags}")
        stack.callback(lambda: (playground.terminate(), playground.wait(30)))
        until(lambda: "export DHT_LEADERS" in self.log("playground") or playground.poll() is not None)
        assert playground.poll() is None, self.log("playground")
        self.env["DHT_LEADERS"] = self.processes("viewleader")[0]["grpc"]
        self.hosts = [front["grpc"] for front in self.processes("etcd")]
        self.credentials = ""
        if is_secure:
            self.secure()
        self.urls = [f"{'https' if is_secure else 'http'}://{host}" for host in self.hosts]
        until(self.is_whole)

    def secure(self):
        """Follows docs/build/etcd.md. The user `app` has a password and a certificate."""
        self.env["DHT_TOKEN"] = self.add_user("root", "read,write,watch,lock,operate")
        self.front_token = self.add_user("front", "operate --allow read,write,watch:_etcd/")
        self.password = self.add_user("app", "read,write,watch:_etcd/{default}/")
        self.authority("ca")
        self.certificate("front", "front")
        self.certificate("app", "app")
        self.credentials = "--cacert ca.pem --cert app.pem --key app.key"
        self.hosts = [f"127.0.0.1:{free_port()}" for _ in range(2)]
        self.fronts = [self.start_front(number) for number in range(2)]

    def start_front(self, number):
        own, other = self.hosts[number], self.hosts[1 - number]
        line = f"dhtctl etcd --listen {own} --advertise {own},{other} --cert-file front.pem --key-file front.key --trusted-ca-file ca.pem"
        return self.start(f"front{number}", line, env={"DHT_TOKEN": self.front_token})

    def add_user(self, name, permissions):
        return self.run(f"dhtctl user add {name} --output raw --allow {permissions}").strip()

    def authority(self, file, flags=""):
        key = f"-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {file}.key"
        self.run(f"openssl req -x509 {key} -out {file}.pem {flags or f'-subj /CN={file}'}")

    def certificate(self, file, name, authority="ca"):
        extensions = "-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1,DNS:localhost"
        self.authority(file, f"-subj /CN={name} -CA {authority}.pem -CAkey {authority}.key {extensions}")

    def start(self, name, line, env=None, **options):
        with (self.work / f"{name}.log").open("a") as log:
            process = subprocess.Popen(
                line.split(), cwd=self.work, env=self.env | (env or {}), stdout=log, stderr=log, start_new_session=True, **options
            )
        self.stack.callback(end, process)
        return process

    def log(self, name):
        return (self.work / f"{name}.log").read_text()

    def attempt(self, line):
        return subprocess.run(line.split(), cwd=self.work, env=self.env, text=True, capture_output=True, timeout=60, check=False)

    def run(self, line):
        ended = self.attempt(line)
        assert ended.returncode == 0, f"{line}: {ended.stdout}{ended.stderr}"
        return ended.stdout

    def etcdctl(self, line, front=None):
        """The command line for one front, or for both."""
        return f"etcdctl --endpoints {','.join(self.urls) if front is None else self.urls[front]} {self.credentials} {line}"

    def processes(self, role):
        return [process for process in json.loads((self.work / "cluster/cluster.json").read_text())["processes"] if process["role"] == role]

    def is_whole(self):
        checks = ["dhtctl status", self.etcdctl("get anything", 0), self.etcdctl("get anything", 1)]
        return all(self.attempt(line).returncode == 0 for line in checks)

    def failures(self):
        """Kills each front and each storage node in turn. Yields after each kill, and then waits until the process is back."""
        for role, number in [("etcd", 0), ("storaged", 0), ("etcd", 1), ("storaged", 1), ("storaged", 2)]:
            if role == "etcd" and self.is_secure:
                end(self.fronts[number])
                yield
                self.fronts[number] = self.start_front(number)
            else:
                pid = self.processes(role)[number]["pid"]
                os.kill(pid, signal.SIGKILL)
                until(lambda pid=pid: not Path(f"/proc/{pid}").exists())
                yield
                until(lambda role=role, number=number, pid=pid: self.processes(role)[number]["pid"] not in (pid, None))
            until(self.is_whole)


@pytest.fixture(params=["plain", "secure"])
def cluster(request):
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        work = Path(directory)

        @stack.callback
        def show_logs():
            """pytest prints this only after a failure."""
            for log in sorted([*work.glob("*.log"), *work.glob("cluster/*.log")]):
                print(f"== {log.name}", *log.read_text().splitlines()[-20:], sep="\n")

        yield Cluster(work, stack, request.param == "secure")
