#!/usr/bin/env python3
"""Records a release: record.py VERSION SOURCE DHTCTL. SOURCE is its checkout, and DHTCTL the program built from it."""

import json
import os
import subprocess
import sys
from pathlib import Path

import stored
from names import names
from program import CRATES, HEAD, Program

HERE = Path(__file__).resolve().parent
# Where 0.1 and 0.2 contradict each other, 0.2 counts. docs/reference/changelog.md names these.
LOST_IN_0_2 = ("Error::NotAViewleader", "Error::Unheard", "types::mutants", "ErrorCode::ALL", "View { nodes:", "View { configurations:")


def document(source, crate):
    command = ["cargo", "rustdoc", "--quiet", "-p", crate, "--lib", "--", "-Z", "unstable-options", "--output-format", "json"]
    subprocess.run(command, cwd=source, env=os.environ | {"RUSTC_BOOTSTRAP": "1"}, check=True)
    return json.loads((Path(os.environ.get("CARGO_TARGET_DIR", source / "target")) / f"doc/{crate}.json").read_text())


def write_new(path, lines, head=""):
    """Leaves out what other releases have recorded."""
    known = {line for other in HERE.glob(f"*/{path.name}") if other != path for line in other.read_text().splitlines()}
    path.write_text(head + "".join(f"{line}\n" for line in dict.fromkeys(lines) if line not in known))


def main(version, source, dhtctl):
    source, directory = Path(source), HERE / version
    directory.mkdir(exist_ok=True)
    is_first = version == "0.1"
    program = Program({crate: document(source, crate) for crate in CRATES}).lines()
    program = [line for line in program if not (is_first and any(name in line for name in LOST_IN_0_2))]
    write_new(directory / "program.rs", program, HEAD)
    write_new(directory / "names.txt", sorted(names(dhtctl, source)))
    stored.write(dhtctl, tuple(map(int, version.split("."))), directory / "stored.tar.xz")


if __name__ == "__main__":
    main(*sys.argv[1:])
