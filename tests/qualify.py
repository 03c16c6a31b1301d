#!/usr/bin/env python3
"""Qualifies a release: runs each suite of long.sh once, and writes a row for each into docs/qualification.md.

It goes on after a suite has failed. Start it again after an interruption: it skips the suites that the present code has passed.
The logs are in target/qualification.
"""

import argparse
import re
import subprocess
import sys
import time
from dataclasses import astuple, dataclass, replace
from pathlib import Path

TOP = Path(__file__).resolve().parent.parent
REPORT = "docs/qualification.md"
# Committing a report doesn't change what was tested.
ALL_BUT_REPORTS = [".", f":!{REPORT}", ":!docs/benchmarks.md"]
PASSED, NOT_RUN = "passed", "not run"
# Lines of a log that say how much was tried.
FIGURES = [
    r"^\d+ seeds(?:, \d+ simulated hours|(?= in ))",
    r"^\d+ worlds to their end and \d+ in part, \d+ states",
    r"^\d+ of \d+ bugs caught",
    r"(?<=^held: )\d+ operations during \d+ faults",
    r"\d+ requests got the same replies",
    r"^\d+ writes, all read back",
    r"(?<=^it holds: )\d+ points",
]
# Parts of a log that say what failed, and how to repeat it. The report keeps them, because the next run replaces the log.
FAILURES = [
    r"^(?:VIOLATED|NO FAULT|LOW LOAD|UNDECIDED): [^;|\n]+",
    r"(?<=^test )\S+(?= \.\.\. FAILED)",
    r"(?<=^FAILED )\S+",
    r"^seed \d+(?= violated| panicked| \(\S+\) violated)",
    r"--seed \d+",
]
FAILURES_MAX = 4
# The summaries of cargo and of pytest.
TESTS = re.compile(r"^(?:test result: ok\. |=* ?)(\d+) passed", re.MULTILINE)
HEADER = """# Qualification

`tests/qualify.py` writes this page. It runs [each kind of test](testing.md) at length, and takes several hours on two cores.

{verdict}

| Suite | What it tries | Commit | Minutes | Result |
| --- | --- | --- | --- | --- |
"""


@dataclass(frozen=True)
class Row:
    suite: str
    tries: str
    commit: str = ""
    minutes: str = ""
    result: str = NOT_RUN

    def has_passed(self) -> bool:
        return self.result.split(":")[0] == PASSED

    def is_current(self) -> bool:
        return bool(self.commit) and is_same_code(self.commit)


def git(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["git", *arguments], cwd=TOP, capture_output=True, text=True, check=False)


def is_same_code(commit: str) -> bool:
    return git("diff", "--quiet", commit, "--", *ALL_BUT_REPORTS).returncode == 0


def committed_head() -> str:
    if git("status", "--porcelain", "--", *ALL_BUT_REPORTS).stdout:
        sys.exit("there are uncommitted changes, so no commit would describe the result; commit them")
    return git("rev-parse", "--short=8", "HEAD").stdout.strip()


def read_rows() -> dict[str, Row]:
    """A row for each suite, with its last result."""
    listed = subprocess.check_output([TOP / "tests/long.sh", "--list"], text=True)
    rows = {suite: Row(suite, tries) for suite, tries in (line.split("\t") for line in listed.splitlines())}
    page = TOP / REPORT
    for line in page.read_text().splitlines() if page.exists() else []:
        match [cell.strip() for cell in line.split("|")[1:-1]]:
            case [suite, _, commit, minutes, result] if suite in rows:
                rows[suite] = replace(rows[suite], commit=commit, minutes=minutes, result=result)
    return rows


def verdict(rows: dict[str, Row]) -> str:
    passed = [row for row in rows.values() if row.has_passed()]
    current = sum(row.is_current() for row in passed)
    head = git("log", "-1", "--format=%h", "--abbrev=8", "--", *ALL_BUT_REPORTS).stdout.strip()
    state = "Qualified" if current == len(rows) else "Not qualified"
    text = f"**{state}: {current} of {len(rows)} suites have passed on the code of commit `{head}`.**"
    if earlier := len(passed) - current:
        text += f" {earlier} have passed only on earlier code."
    if missing := len(rows) - len(passed):
        text += f" {missing} have failed, or have not run."
    return text


def report(changed: list[Row]) -> None:
    """Replaces these rows only: another run may have written its own meanwhile."""
    rows = read_rows() | {row.suite: row for row in changed}
    table = "".join("| " + " | ".join(astuple(row)) + " |\n" for row in rows.values())
    (TOP / REPORT).write_text(HEADER.format(verdict=verdict(rows)) + table)


def judge(exit_code: int, log: str) -> str:
    if exit_code != 0:
        failures: list[str] = re.findall("|".join(FAILURES), log, re.MULTILINE)
        return f"**failed:** {'; '.join(failures[:FAILURES_MAX])}" if failures else "**failed**"
    if skipped := len(re.findall(r"\bskipped: \S+ needs ", log)):
        return f"**incomplete:** {skipped} tests were skipped"
    figures: list[str] = re.findall("|".join(FIGURES), log, re.MULTILINE)
    if tests := sum(int(count) for count in TESTS.findall(log)):
        figures.insert(0, f"{tests} tests")
    return f"{PASSED}: {'; '.join(figures)}" if figures else PASSED


def run(row: Row, commit: str) -> Row:
    path = TOP / "target/qualification" / f"{row.suite}.log"
    path.parent.mkdir(parents=True, exist_ok=True)
    began = time.monotonic()
    with path.open("w") as log:
        ended = subprocess.run([TOP / "tests/long.sh", row.suite], stdin=subprocess.DEVNULL, stdout=log, stderr=log, check=False)
    minutes = max(1, round((time.monotonic() - began) / 60))
    return replace(row, commit=commit, minutes=str(minutes), result=judge(ended.returncode, path.read_text(errors="replace")))


def main() -> int:
    rows = read_rows()
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("suites", nargs="*", metavar="SUITE", help="run only these, even if they have passed: " + ", ".join(rows))
    parser.add_argument("--keep-passed", action="store_true", help="after a fix: also skip the suites that an earlier commit has passed")
    arguments = parser.parse_args()
    if unknown := set(arguments.suites) - set(rows):
        parser.error(f"there is no suite {min(unknown)}")

    def is_due(row: Row) -> bool:
        return not (row.has_passed() and (arguments.keep_passed or row.is_current()))

    due = arguments.suites or [row.suite for row in rows.values() if is_due(row)]
    committed_head()
    # First, so that an interrupted run leaves no old result that it was about to replace.
    report([Row(suite, rows[suite].tries) for suite in due])
    for suite in due:
        commit = committed_head()
        print(f"{suite}: ", end="", flush=True)
        row = run(rows[suite], commit)
        report([row])
        print(row.result.replace("*", ""), flush=True)
    rows = read_rows()
    print(verdict(rows).replace("*", ""))
    return 0 if all(rows[suite].has_passed() for suite in arguments.suites or rows) else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("interrupted; start it again to continue")
