#!/usr/bin/env python3
"""Qualifies a release: runs each suite of long.sh once, and writes a row for each into docs/internals/qualification.md.

It goes on after a suite has failed. Start it again after an interruption: it skips each suite that has passed, unless
its own inputs have changed since (suite_inputs.py). The logs are in target/qualification, and those of failures stay there.
"""

import argparse
import fcntl
import re
import subprocess
import sys
import time
from dataclasses import astuple, dataclass, replace

from suite_inputs import TOP, commands_of, paths_of

REPORT = "docs/internals/qualification.md"
# Committing a report doesn't change what was tested.
NO_REPORTS = [f":!{REPORT}", ":!docs/reference/benchmarks.md"]
ALL_BUT_REPORTS = [".", *NO_REPORTS]
SCRIPT = "tests/run/long.sh"
PASSED, NOT_RUN = "passed", "not run"
# Lines of a log that say how much was tried.
FIGURES = [
    r"^\d+ seeds(?:, \d+ simulated hours|(?= in ))",
    r"(?<= )\d+ seeds$",
    r"^\d+ worlds to their end and \d+ in part, \d+ states",
    r"^\d+ steps of random walks",
    r"^\d+ of \d+ bugs caught",
    r"(?<=^held: )\d+ operations during \d+ faults",
    r"\d+ requests got the same replies",
    r"^\d+ writes, all read back",
    r"(?<=^it holds: )\d+ points",
]
# Parts of a log that say what failed, and how to repeat it.
FAILURES = [
    r"^(?:VIOLATED|NO FAULT|LOW LOAD|UNDECIDED): [^;|\n]+",
    r"(?:(?<=^test )|(?<=^    test ))\S+(?= \.\.\. FAILED)",
    r"(?<=^FAILED )\S+",
    r"(?<=^not caught: ).+",
    r"^seed \d+(?= violated| panicked| has failed| has panicked| \(\S+\) violated)",
    r"--seed \d+",
]
FAILURES_MAX = 4
# The summaries of cargo, nextest and pytest.
TESTS = re.compile(r"^(?:test result: ok\. | +Summary .* run: |=* ?)(\d+) passed", re.MULTILINE)
HEADER = """# Qualification

`tests/run/qualify.py` writes this page. It runs [each kind of test](testing.md) at length. A result counts until one of the files
that [its suite depends on](../../tests/run/suite_inputs.py) changes.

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
        """Whether the suite would test the same files in the same way now."""
        if not self.commit or git("diff", "--quiet", self.commit, "--", *paths_of(self.suite), *NO_REPORTS).returncode != 0:
            return False
        then, now = git("show", f"{self.commit}:{SCRIPT}").stdout, (TOP / SCRIPT).read_text()
        return commands_of(self.suite, then) == commands_of(self.suite, now)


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
    listed = subprocess.check_output([TOP / SCRIPT, "--list"], text=True)
    rows = {suite: Row(suite, tries) for suite, tries in (line.split("\t") for line in listed.splitlines())}
    page = TOP / REPORT
    for line in page.read_text().splitlines() if page.exists() else []:
        match [cell.strip() for cell in line.split("|")[1:-1]]:
            case [suite, _, commit, minutes, result] if suite in rows:
                rows[suite] = replace(rows[suite], commit=commit, minutes=minutes, result=result)
    return rows


def verdict(rows: dict[str, Row]) -> str:
    head = git("log", "-1", "--format=%h", "--abbrev=8", "--", *ALL_BUT_REPORTS).stdout.strip()
    current = [suite for suite, row in rows.items() if row.has_passed() and row.is_current()]
    if len(current) == len(rows):
        return f"**All {len(rows)} suites have passed on the code of commit `{head}`.**"
    others = {
        "Passed on earlier code, at the commit in the table": [suite for suite, row in rows.items() if row.has_passed() and suite not in current],
        "Failed, or incomplete": [suite for suite, row in rows.items() if not row.has_passed() and row.result != NOT_RUN],
        "Not run": [suite for suite, row in rows.items() if row.result == NOT_RUN],
    }
    lines = [f"- {what}: {', '.join(suites)}." for what, suites in ({"Passed on that code": current} | others).items() if suites]
    return f"**{len(current)} of {len(rows)} suites have passed on the code of commit `{head}`.**\n\n" + "\n".join(lines)


def report(changed: list[Row]) -> None:
    """Replaces these rows only: another run may have written its own meanwhile."""
    with (TOP / SCRIPT).open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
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
        ended = subprocess.run([TOP / SCRIPT, row.suite], stdin=subprocess.DEVNULL, stdout=log, stderr=log, check=False)
    minutes = max(1, round((time.monotonic() - began) / 60))
    result = judge(ended.returncode, path.read_text(errors="replace"))
    if ended.returncode != 0:
        kept = path.rename(path.with_name(f"{row.suite}-failed-{time.strftime('%Y%m%d-%H%M%S')}.log"))
        print(f"({kept.relative_to(TOP)}) ", end="")
    return replace(row, commit=commit, minutes=str(minutes), result=result)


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
