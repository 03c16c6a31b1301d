#!/usr/bin/env python3
"""Measures a release: runs the command of each table in docs/reference/benchmarks.md, and replaces the table with what it prints.

It goes on after a command has failed. Start it again after an interruption: it skips the tables of the present code.
The machine should do nothing else meanwhile.
"""

import argparse
import re
import subprocess
import sys
from dataclasses import dataclass

from qualify import TOP, committed_head, is_same_code

PAGE = TOP / "docs/reference/benchmarks.md"
TABLE = re.compile(r"```sh\n(?P<command>[^`]+)\n```\n\n<!-- measured -->\n(?P<text>.*?)<!-- end -->", re.DOTALL)
COMMIT = re.compile(r"Measured at commit `(\w+)`")


@dataclass(frozen=True)
class Table:
    heading: str
    command: str
    commit: str | None

    def is_current(self) -> bool:
        return self.commit is not None and is_same_code(self.commit)


def read_tables() -> list[Table]:
    page = PAGE.read_text()
    tables = []
    for found in TABLE.finditer(page):
        heading = re.findall(r"^#+ (.*)", page[: found.start()], re.MULTILINE)[-1]
        commit = COMMIT.search(found["text"])
        tables.append(Table(heading, found["command"], commit[1] if commit else None))
    if len(tables) != page.count("<!-- measured -->"):
        sys.exit(f"{PAGE}: each <!-- measured --> needs a command just before it, and an <!-- end --> after it")
    return tables


def measure(table: Table) -> bool:
    """Returns whether the command has succeeded. If not, the old table stays, with its commit."""
    commit = committed_head()
    script = f"source tests/run/install.sh; install_for measure >&2; {table.command}"
    ended = subprocess.run(["bash", "-euc", script], cwd=TOP, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, check=False)
    if ended.returncode != 0 or "| --- |" not in ended.stdout:
        print(ended.stdout, end="")
        return False
    page = PAGE.read_text()
    found = next(found for found in TABLE.finditer(page) if found["command"] == table.command)
    text = f"\n{ended.stdout.strip()}\n\nMeasured at commit `{commit}`.\n\n"
    PAGE.write_text(page[: found.start("text")] + text + page[found.end("text") :])
    return True


def main() -> int:
    tables = read_tables()
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("headings", nargs="*", metavar="HEADING", help="measure only the tables under these, even if they are current")
    headings = parser.parse_args().headings
    if unknown := set(headings) - {table.heading for table in tables}:
        parser.error(f"there is no table under the heading {min(unknown)!r}")
    due = [table for table in tables if (table.heading in headings if headings else not table.is_current())]
    failed = []
    for table in due:
        print(f"== {table.heading}: {table.command}", flush=True)
        if not measure(table):
            failed.append(table)
    for table in failed:
        print(f"failed: {table.command}")
    print(f"{len(due) - len(failed)} of {len(due)} tables were measured. Check the text around them, and the figures in the README.")
    return 1 if failed else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("interrupted; start it again to continue")
