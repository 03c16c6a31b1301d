#!/usr/bin/env python3
"""Records a release: record.py VERSION SOURCE DHTCTL. SOURCE is its checkout, and DHTCTL the program built from it."""

import sys
from pathlib import Path

sys.dont_write_bytecode = True
import stored
from names import names

HERE = Path(__file__).resolve().parent


def write_new(path, lines):
    """Leaves out what other releases have recorded."""
    known = {line for other in HERE.glob(f"*/{path.name}") if other != path for line in other.read_text().splitlines()}
    path.write_text("".join(f"{line}\n" for line in lines if line not in known))


def main(version, source, dhtctl):
    directory = HERE / version
    directory.mkdir(exist_ok=True)
    write_new(directory / "names.txt", sorted(names(dhtctl, Path(source))))
    stored.write(dhtctl, tuple(map(int, version.split("."))), directory / "stored.tar.xz")


if __name__ == "__main__":
    main(*sys.argv[1:])
