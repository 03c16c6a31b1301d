#!/usr/bin/env python3
"""Checks a program against the names of the last release, and the data of all: check.py DHTCTL."""

import re
import subprocess
import sys
from pathlib import Path

sys.dont_write_bytecode = True
import stored
import wire
from manual import words_of
from names import names

HERE = Path(__file__).resolve().parent
TOP = HERE.parents[2]


def numbers(text: str) -> tuple[int, ...]:
    """MAJOR and MINOR of the first version in the text."""
    return tuple(map(int, re.findall(r"(\d+)\.(\d+)", text)[0]))


def check_version(dhtctl: str) -> None:
    """Otherwise the next release would call itself by the name of the last one."""
    last = max((path.parent.name for path in HERE.glob("*/stored.tar.xz")), key=numbers)
    version = subprocess.check_output([dhtctl, "--version"], text=True).split()[1]
    assert numbers(version) > numbers(last), f"the version is {version}, but {last} is released; raise it in Cargo.toml"
    chart = (TOP / "deploy/helm/Chart.yaml").read_text()
    assert f"\nversion: {version}\n" in chart and f'appVersion: "{version}"' in chart, f"Chart.yaml must say {version}"


def check_names(dhtctl: str) -> None:
    promised = set((HERE / "names.txt").read_text().splitlines())
    intended = set((HERE / "breaks.txt").read_text().splitlines())
    missing = promised - names(dhtctl, TOP)
    assert promised, "no names are recorded"
    assert missing <= intended, "the last release's manual shows these; keep them, or see README.md:\n" + "\n".join(sorted(missing - intended))
    assert intended <= missing, "these are no breaks; take them out of breaks.txt:\n" + "\n".join(sorted(intended - missing))
    newest_changes = re.split(r"(?m)^## \d", (TOP / "docs/reference/changelog.md").read_text())[1]
    for name in intended:
        assert words_of(name)[-1] in newest_changes, f"the changelog must say what to do without the {name}"
    print(f"{len(promised - missing)} names are there, and {len(intended)} are gone on purpose")


def check_wire() -> None:
    changed = sorted(wire.differences(wire.read(HERE / "wire.txt"), wire.schema_of(TOP)))
    assert not changed, "in proto/, a number keeps its type, or is reserved:\n" + "\n".join(changed)


def main(dhtctl):
    check_version(dhtctl)
    check_wire()
    check_names(dhtctl)
    archives = sorted(HERE.glob("*/stored.tar.xz"))
    assert archives, "no release is recorded"
    for archive in archives:
        stored.check(dhtctl, archive)


if __name__ == "__main__":
    main(str(Path(sys.argv[1]).resolve()))
