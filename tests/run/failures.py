#!/usr/bin/env python3
"""Prints how each error in the logs of failed steps begins: failures.py LOG…

The gate ends with this, so that the end of its output is enough to see what went wrong.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

# All errors together should fit on a screen.
CHARACTERS_MAX = 1600
CHARACTERS_OF_ONE_MIN = 200
# A test's name and output, as nextest and cargo test print them. The summary of nextest repeats the names without output.
NEXTEST = re.compile(r"^ +(?:FAIL|TIMEOUT|ABORT|SIG\w+) \[[^\]]*\] (?:\(.*?\) )?(.+)\n((?:  std(?:out|err) .*\n(?:(?:    (?! *[A-Z]+ \[).*)?\n)*)+)", re.MULTILINE)
CARGO_TEST = re.compile(r"^---- (.+) stdout ----\n((?:(?!---- .+ stdout ----$|failures:$).*\n)*)", re.MULTILINE)
ERROR_BEGINS = re.compile(r"^ *(?=Error: |thread .* panicked|error(?:\[\w+\])?: |FAILED )", re.MULTILINE)
# Mostly the logs of servers, which end-to-end tests put before the cause.
NOISE = re.compile(r"(?:Error: )?--- \S+$|\d{4}-\d\d-\d\dT|Caused by:$|note: ")
BACKTRACE = re.compile(r"^ *[Ss]tack backtrace:\n(?: +(?:\d+: |at ).*\n)*", re.MULTILINE)


def errors_in(step: str, log: str) -> Iterator[tuple[str, str]]:
    """The name and the output of each failed test. If there is none, those of the step."""
    yield from NEXTEST.findall(log) or CARGO_TEST.findall(log) or [(step, log)]


def beginning(output: str, characters: int) -> str:
    """The error in one line. If its beginning can't be told, the end of the output."""
    output = BACKTRACE.sub("", output)
    begins = ERROR_BEGINS.search(output)
    lines = map(str.strip, output[begins.start() if begins else 0 :].splitlines())
    text = " | ".join(line for line in lines if line and not NOISE.match(line))
    return text[:characters] if begins else text[-characters:]


def report(logs: dict[str, str]) -> str:
    errors = [error for step, log in logs.items() for error in errors_in(step, log)]
    characters = max(CHARACTERS_MAX // max(len(errors), 1), CHARACTERS_OF_ONE_MIN)
    return "".join(f"{name}\n    {beginning(output, characters - len(name))}\n" for name, output in errors)


if __name__ == "__main__":
    print(report({Path(path).stem: Path(path).read_text(errors="replace") for path in sys.argv[1:]}), end="")
