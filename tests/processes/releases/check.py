#!/usr/bin/env python3
"""Checks a program against all recorded releases: check.py DHTCTL."""

import re
import subprocess
import sys
from pathlib import Path

sys.dont_write_bytecode = True
import stored
from names import names

HERE = Path(__file__).resolve().parent


def numbers(text: str) -> tuple[int, ...]:
    """MAJOR and MINOR of the first version in the text."""
    return tuple(map(int, re.findall(r"(\d+)\.(\d+)", text)[0]))


def check_version(dhtctl: str) -> None:
    """Otherwise the next release would call itself by the name of the last one."""
    last = max((path.parent.name for path in HERE.glob("*/names.txt")), key=numbers)
    version = subprocess.check_output([dhtctl, "--version"], text=True).split()[1]
    assert numbers(version) > numbers(last), f"the version is {version}, but {last} is released; raise it in Cargo.toml"
    chart = (HERE.parents[2] / "deploy/helm/Chart.yaml").read_text()
    assert f"\nversion: {version}\n" in chart and f'appVersion: "{version}"' in chart, f"Chart.yaml must say {version}"


def main(dhtctl):
    check_version(dhtctl)
    recorded = {name for path in HERE.glob("*/names.txt") for name in path.read_text().splitlines()}
    archives = sorted(HERE.glob("*/stored.tar.xz"))
    assert recorded and archives, "no release is recorded"
    missing = sorted(recorded - names(dhtctl, HERE.parents[2]))
    assert not missing, "a release had these names; bring them back:\n" + "\n".join(missing)
    print(f"all {len(recorded)} names are there")
    for archive in archives:
        stored.check(dhtctl, archive)


if __name__ == "__main__":
    main(str(Path(sys.argv[1]).resolve()))
