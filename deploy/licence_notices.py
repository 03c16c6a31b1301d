#!/usr/bin/env python3
"""Prints the licence notices of all code that is linked into dhtctl. Each text stands once, below the crates that carry it."""

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
NOTICE = re.compile(r"(licen[cs]e|copying|copyright|notice)([-._].*)?", re.IGNORECASE)
STANDARD_LIBRARY = """Rust's standard library (MIT OR Apache-2.0)

Copyright The Rust Project Contributors. Used under the Apache License 2.0."""


def cargo(*arguments: str) -> str:
    return subprocess.run(["cargo", *arguments, "--locked"], cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout


def linked_crates() -> list[dict[str, Any]]:
    """With the optional features. Lua comes from a crate that only a build script uses."""
    tree = cargo("tree", "--package=dhtctl", "--all-features", "--edges=normal,no-proc-macro", "--prefix=none")
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    packages = json.loads(cargo("metadata", "--format-version=1", "--features=dhtctl/opentelemetry"))["packages"]
    return [it for it in packages if it["source"] and ((it["name"], "v" + it["version"]) in linked or it["name"] == "lua-src")]


def notices(crate: dict[str, Any]) -> list[str]:
    directory = Path(crate["manifest_path"]).parent
    if crate["name"] == "lua-src":
        header = next(directory.glob("lua-5.1.*/lua.h")).read_text()
        return [header[header.rindex("* Copyright (C)") : header.rindex("*****/")].rstrip("*")]
    files = [path for path in directory.rglob("*") if NOTICE.fullmatch(path.name) and path.is_file() and path.suffix != ".rs"]
    authors = ", ".join(author.split(" <")[0] for author in crate["authors"]) or "its authors"
    return [path.read_text(errors="replace") for path in sorted(files)] or [f"Copyright {authors}. The crate has no notice of its own."]


def main() -> None:
    carriers: dict[str, list[str]] = {}
    for crate in linked_crates():
        for text in notices(crate):
            carriers.setdefault(text.strip(), []).append(f"{crate['name']} {crate['version']} ({crate['license']})")
    parts = [STANDARD_LIBRARY] + ["\n".join([*dict.fromkeys(names), "", text]) for text, names in carriers.items()]
    sys.stdout.buffer.write("".join(f"{'=' * 80}\n{part}\n\n" for part in parts).encode())


if __name__ == "__main__":
    main()
