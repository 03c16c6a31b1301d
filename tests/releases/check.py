#!/usr/bin/env python3
"""Checks a program against all recorded releases: check.py DHTCTL."""

import sys
from pathlib import Path

sys.dont_write_bytecode = True
import stored
from names import names

HERE = Path(__file__).resolve().parent


def main(dhtctl):
    recorded = {name for path in HERE.glob("*/names.txt") for name in path.read_text().splitlines()}
    archives = sorted(HERE.glob("*/stored.tar.xz"))
    assert recorded and archives, "no release is recorded"
    missing = sorted(recorded - names(dhtctl, HERE.parents[1]))
    assert not missing, "a release had these names; bring them back:\n" + "\n".join(missing)
    print(f"all {len(recorded)} names are there")
    for archive in archives:
        stored.check(dhtctl, archive)


if __name__ == "__main__":
    main(str(Path(sys.argv[1]).resolve()))
