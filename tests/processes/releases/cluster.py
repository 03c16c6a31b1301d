"""A playground of some version of dhtctl."""

import json
import os
import signal
import subprocess
import time
import urllib.error
import urllib.request
from pathlib import Path

# Data directories remember their addresses.
PORT_BASE = "19100"
PATIENCE_S = 60


class Cluster:
    def __init__(self, dhtctl, directory, *flags, **variables):
        self.dhtctl, self.directory = dhtctl, Path(directory)
        self.variables = {name: value for name, value in os.environ.items() if not name.startswith("DHT_")}
        self.variables |= {"DHT_PARTITIONS": "4", "NO_COLOR": "1", **variables}
        self.flags = ["playground", "--leaders", "1", "--port-base", PORT_BASE, "--data-dir", directory, *flags]

    def __enter__(self):
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        self.playground = subprocess.Popen([self.dhtctl, *self.flags], env=self.variables, text=True, **streams)
        printed = ""
        while "setr" not in printed:
            line = self.playground.stdout.readline()
            assert line, f"the playground has ended: {printed}"
            printed += line
        self.processes = json.loads((self.directory / "cluster.json").read_text())["processes"]
        self.variables["DHT_LEADERS"] = self.of("viewleader")[0]["grpc"]
        self.variables["DHT_SERVER"] = self.of("storaged")[0]["grpc"]
        if "--secure" in self.flags:
            self.variables["DHT_IDENTITY_DIR"] = str(self.directory / "identity")
        return self

    def __exit__(self, *_):
        self.playground.terminate()
        self.playground.communicate()

    def of(self, role):
        return [process for process in self.processes if process["role"] == role]

    def crash(self):
        for process in self.processes:
            os.kill(process["pid"], signal.SIGKILL)

    def attempt(self, *arguments, stdin=""):
        command = [self.dhtctl, *map(str, arguments)]
        return subprocess.run(command, env=self.variables, input=stdin, capture_output=True, text=True, check=False, timeout=PATIENCE_S)

    def run(self, *arguments, stdin=""):
        ended = self.attempt(*arguments, stdin=stdin)
        assert ended.returncode == 0, f"{arguments}: {ended.stderr}"
        return ended.stdout

    def until(self, wanted, *arguments):
        deadline = time.monotonic() + PATIENCE_S
        while wanted not in (printed := self.attempt(*arguments).stdout):
            assert time.monotonic() < deadline, f"{arguments} never printed `{wanted}`, but: {printed}"
            time.sleep(0.1)

    def ask(self, role, method, path, body=None, place=0):
        """Returns the status, and the body unless it is a stream."""
        url = f"http://{self.of(role)[place]['http']}{path}"
        request = urllib.request.Request(url, body and json.dumps(body).encode(), {"Content-Type": "application/json"}, method=method)
        try:
            answer = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=PATIENCE_S)
        except urllib.error.HTTPError as refusal:
            answer = refusal
        with answer:
            return answer.status, "" if "stream" in answer.headers.get("Content-Type", "") else answer.read().decode(errors="replace")
