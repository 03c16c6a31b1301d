#!/usr/bin/env python3
"""Records a release: record.py VERSION SOURCE DHTCTL. SOURCE is its checkout, and DHTCTL the program built from it."""

import sys
from pathlib import Path

sys.dont_write_bytecode = True
import manual
import stored
import wire
from names import names

HERE = Path(__file__).resolve().parent


def main(version, source, dhtctl):
    directory = HERE / version
    directory.mkdir(exist_ok=True)
    promised = manual.shown(names(dhtctl, Path(source)), Path(source))
    (HERE / "names.txt").write_text("".join(f"{name}\n" for name in promised))
    (HERE / "breaks.txt").write_text("")
    wire.write(wire.schema_of(Path(source)), HERE / "wire.txt")
    stored.write(dhtctl, tuple(map(int, version.split("."))), directory / "stored.tar.xz")


if __name__ == "__main__":
    main(*sys.argv[1:])
