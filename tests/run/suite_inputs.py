"""The files that the result of each suite of long.sh depends on. A change to any other file leaves that result valid."""

import re
import tomllib
from collections.abc import Iterable
from pathlib import Path

TOP = Path(__file__).resolve().parents[2]
WORKSPACE = ["Cargo.toml", "Cargo.lock", ".cargo"]
# A suite depends on these folders and files, and on the crates that a folder's crate uses.
INPUTS = {
    "gate": ".",
    "sim": "tests/simulators/sim",
    "availability": "tests/simulators/sim",
    "service-sim": "tests/simulators/service-sim",
    "clients": "tests/simulators/client-sim",
    "model": "tests/simulators/model",
    "viewleaders": "crates/viewleader",
    "check": "tests/libraries/check",
    # It also includes single files of other crates.
    "fuzz": "tests/simulators/fuzz crates",
    "bugs": "crates proto tests",
    "e2e": "tests/processes/e2e tests/processes/ancestors .config",
    "budget": "tests/processes/e2e",
    "aging": "crates/dhtctl crates/python tests/processes/aging",
    "spread": "crates/dhtctl tests/processes/e2e/one_node_to_ten_and_back.sh",
    "outage": "crates/dhtctl tests/processes/e2e/network_outage.sh",
    "security": "crates/dhtctl tests/processes/security docs/operate/security.md",
    "redis": "crates/dhtctl tests/foreign/redis",
    "etcd": "tests/processes/e2e tests/foreign/etcd",
    "bucket": "crates/dhtctl tests/foreign/bucket",
    "book": "crates/dhtctl tests/processes/book book.toml deploy *.md",
    "upgrade": "crates/dhtctl tests/processes/upgrade",
    "power": "tests/processes/chaos",
    "chaos": "tests/processes/chaos",
    "zones": "tests/processes/chaos",
    "planner": "crates/viewcore",
    "ansible": "crates/dhtctl tests/deploy/ansible deploy",
    "deploy": "crates/dhtctl tests/deploy deploy",
}
# These run the commands of pages, or check them. For the others, no page counts.
READ_PAGES = {"gate", "security", "book", "ansible", "deploy"}


def with_dependencies(folders: Iterable[str]) -> set[str]:
    known = tomllib.loads((TOP / "Cargo.toml").read_text())["workspace"]["dependencies"]
    ours = {name: entry["path"] for name, entry in known.items() if isinstance(entry, dict) and "path" in entry}
    named = set(folders)
    found, waiting = set(named), list(named)
    while waiting:
        folder = waiting.pop()
        if not (manifest := TOP / folder / "Cargo.toml").is_file():
            continue
        tables = tomllib.loads(manifest.read_text())
        # The tests of a dependency are not built, and neither are those of the program under test.
        has_tests = folder in named and folder != "crates/dhtctl"
        used = {name for table in ["dependencies", "build-dependencies"] + ["dev-dependencies"] * has_tests for name in tables.get(table, {})}
        new = {ours[name] for name in used if name in ours} - found
        found |= new
        waiting += new
    return found | ({"proto"} if "crates/wire" in found else set())


def paths_of(suite: str) -> list[str]:
    """As git's pathspecs. A suite that INPUTS lacks depends on everything."""
    paths = sorted(with_dependencies(INPUTS.get(suite, ".").split())) + WORKSPACE
    return paths if suite in READ_PAGES else [*paths, ":!*.md"]


def commands_of(suite: str, script: str) -> str:
    """The text of long.sh, without the branches of other suites."""
    branch = re.compile(r"^ +([a-z0-9-]+)\) # .*?;;\n", re.MULTILINE | re.DOTALL)
    return branch.sub(lambda found: found[0] if found[1] == suite else "", script)
