#!/usr/bin/env python3
"""Runs the tests of redis-py and fakeredis against a playground. README.md explains it.

Usage: run.py [redis | fakeredis] [arguments for pytest, for example -k incr]"""

import contextlib
import json
import os
import pathlib
import re
import subprocess
import sys
import tarfile
import tempfile
import venv

HERE = pathlib.Path(__file__).resolve().parent
TOP = HERE.parents[2]
CACHE = TOP / "target/redis-tests"
PYTHON = CACHE / "venv/bin/python"
PIP = [PYTHON, "-m", "pip", "--quiet", "--disable-pip-version-check"]
VERSIONS = {"redis": "8.2.1", "fakeredis": "2.41.0"}
NEEDED = ["pytest", "pytest-asyncio", "pytest-timeout", "packaging", "numpy", "hatchling", "valkey"]


def unpack(package: str, directory: pathlib.Path) -> pathlib.Path:
    """Returns a fresh copy of the package's source. Downloads are kept for the next time."""
    name = f"{package}-{VERSIONS[package]}"
    if not (CACHE / f"{name}.tar.gz").exists():
        venv.create(CACHE / "venv", with_pip=True)
        subprocess.run([*PIP, "install", *NEEDED, *map("==".join, VERSIONS.items())], check=True)
        sources = ["--no-deps", "--no-binary=:all:", "--no-build-isolation", f"--dest={CACHE}"]
        subprocess.run([*PIP, "download", *sources, f"{package}=={VERSIONS[package]}"], check=True)
    with tarfile.open(CACHE / f"{name}.tar.gz") as archive:
        archive.extractall(directory, filter="data")
    return directory / name


def redis_suite(_source: pathlib.Path, address: str) -> tuple[list[str], list[str]]:
    """Returns the options for pytest, and the files with tests."""
    return [f"--redis-url=redis://{address}/0"], [f"tests/test_{part}.py" for part in ["commands", "pipeline", "lock"]]


def fakeredis_suite(source: pathlib.Path, address: str) -> tuple[list[str], list[str]]:
    """As `redis_suite`. The fixtures have a fixed port, so that is replaced."""
    fixtures = source / "test/conftest.py"
    fixtures.write_text(fixtures.read_text().replace("6390", address.rpartition(":")[2]))
    parts = ["string", "generic", "generic_scan", "transactions", "bitmap", "hash"]
    return ["-m", "real"], [f"test/test_mixins/test_{part}_commands.py" for part in parts]


SUITES = {"redis": redis_suite, "fakeredis": fakeredis_suite}


def left_out(package: str) -> list[re.Pattern]:
    """Patterns for the names of tests. Each line of the file is a pattern, and the reason after `#`."""
    lines = (HERE / f"left_out_{package}.txt").read_text().splitlines()
    return [re.compile(pattern) for line in lines if (pattern := line.split("#")[0].strip())]


def run_suite(package: str, source: pathlib.Path, address: str, arguments: list[str]) -> int:
    options, files = SUITES[package](source, address)
    pytest = [PYTHON, "-m", "pytest", "--quiet", "--no-header", "--timeout=60", *options]
    listed = subprocess.run([*pytest, "--collect-only", *files], cwd=source, capture_output=True, text=True)
    if listed.returncode != 0:
        sys.exit(f"the tests of {package} can't be listed:\n{listed.stdout}{listed.stderr}")
    tests = [line for line in listed.stdout.splitlines() if "::" in line]
    patterns = left_out(package)
    kept = [test for test in tests if not any(pattern.search(test.split("::", 1)[1]) for pattern in patterns)]
    print(f"{package}: {len(kept)} of {len(tests)} tests; left_out_{package}.txt explains the others", flush=True)
    return subprocess.run([*pytest, *arguments, *kept], cwd=source).returncode


@contextlib.contextmanager
def playground(data: pathlib.Path):
    """Runs a cluster, and yields the address for Redis clients."""
    program = pathlib.Path(os.environ.get("DHTCTL", TOP / "target/debug/dhtctl")).resolve()
    if not program.exists():
        sys.exit(f"there is no {program}; run `cargo build` first, or name the program in DHTCTL")
    command = [program, "playground", "--leaders=1", f"--data-dir={data}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            if not any("Ready" in line for line in process.stdout):
                sys.exit("the playground ended before it was ready")
            cluster = json.loads((data / "cluster.json").read_text())
            yield next(server["redis"] for server in cluster["processes"] if "redis" in server)
        finally:
            process.terminate()


def main() -> int:
    arguments = sys.argv[1:]
    packages = [arguments.pop(0)] if arguments and arguments[0] in SUITES else list(SUITES)
    with tempfile.TemporaryDirectory() as directory:
        sources = {package: unpack(package, pathlib.Path(directory)) for package in packages}
        with playground(pathlib.Path(directory, "cluster")) as address:
            codes = [run_suite(package, source, address, arguments) for package, source in sources.items()]
    return 1 if any(codes) else 0


if __name__ == "__main__":
    sys.exit(main())
