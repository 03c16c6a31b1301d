"""A reader who types the commands of a page into a shell, and compares what they print."""

import os
import re
import subprocess
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
BLOCK = re.compile(r"^```sh\n(.*?)^```\n(?:\n```text\n(.*?)^```\n)?", re.DOTALL | re.MULTILINE)
FILE = re.compile(r"Save this as `(\S+)`:\n\n```\w+\n(.*?)^```", re.DOTALL | re.MULTILINE)
# Commands that run until the reader ends them.
ENDLESS = re.compile(r"^(?=dhtctl watch |curl -N |redis-cli P?SUBSCRIBE |dhtctl storaged )", re.MULTILINE)
PLAYGROUND = re.compile(r"^(\w+=\S+ )?dhtctl playground([^#&\n]*)&?", re.MULTILINE)
PATIENCE_S = 60

SHELL_SETUP = r"""
set -o pipefail
trap 'failure=$?' ERR
for_a_while() { timeout 3 "$@"; [ $? = 124 ]; }
# Starts a playground as if in another terminal, in place of the one before.
playground() {
    if [ -n "$playground" ]; then kill $playground; tail --pid $playground -f /dev/null; fi
    : > ~/playground.log
    dhtctl playground "$@" >> ~/playground.log 2>&1 &
    playground=$!
    disown
    until grep -q 'setr hello' ~/playground.log; do
        kill -0 $playground || { cat ~/playground.log; return 1; }
        sleep 0.1
    done
    eval "$(grep ^export ~/playground.log)"
}
printf '%s\n' silent show-error fail-with-body > ~/.curlrc
"""


def blocks_of(page):
    """Each block of commands, and the output that the page shows below it."""
    return BLOCK.findall((ROOT / page).read_text())


def add_program(name, script):
    path = Path.home() / "bin" / name
    path.unlink(missing_ok=True)
    path.write_text(f"#!/bin/bash\n{script}\n")
    path.chmod(0o755)


class Reader:
    def __init__(self, page):
        self.page, self.text, self.unread = page, (ROOT / page).read_text(), blocks_of(page)
        # What the reader types in place of the page's example addresses and paths.
        self.replacements = {}
        self.shell = subprocess.Popen(
            ["bash"], text=True, errors="replace", stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
        )
        self.attempt(SHELL_SETUP)
        for name, content in FILE.findall(self.text):
            os.makedirs(Path(name).parent, exist_ok=True)
            Path(name).write_text(content)

    def attempt(self, commands):
        """Returns the exit code of the last command that failed, or 0, and all output."""
        for example, real in self.replacements.items():
            commands = commands.replace(example, real)
        commands = PLAYGROUND.sub(r"\1playground\2", ENDLESS.sub("for_a_while ", commands))
        self.shell.stdin.write(f'failure=0; {{ {commands}\n}} < /dev/null; printf "\\n<$failure>\\n"\n')
        self.shell.stdin.flush()
        printed = ""
        while not (end := re.fullmatch(r"<(\d+)>\n", line := self.shell.stdout.readline())):
            assert line, f"the shell has ended: {printed}"
            printed += line
        return int(end[1]), printed.strip()

    def type(self, commands, *expected, code=0):
        """Runs commands, which must end with `code` and print each of the `expected` texts."""
        print(f"$ {commands.strip()}")
        found, printed = self.attempt(commands)
        print(printed)
        assert found == code, f"exit code {found}, not {code}"
        for text in expected:
            assert text in printed, f"the output lacks: {text}"
        return printed

    def until(self, commands, expected):
        """Repeats commands until they print this."""
        deadline = time.monotonic() + PATIENCE_S
        while expected not in (printed := self.attempt(commands)[1]).replace("\n", " "):
            assert time.monotonic() < deadline, f"`{commands}` never printed `{expected}`, but:\n{printed}"
            time.sleep(0.3)
        print(f"$ {commands}\n{printed}")
        return printed

    def quote(self, text):
        """Returns the text, which must be on the page."""
        assert text in self.text.replace("\n", " "), f"{self.page} doesn't say: {text}"
        return text

    def take(self, words):
        """Crosses off the next block with these words."""
        block = next((block for block in self.unread if words in block[0]), None)
        assert block, f"{self.page} has no further block with: {words}"
        self.unread.remove(block)
        return block

    def follow(self, words, *expected, code=0):
        """Runs the next block with these words."""
        commands, shown = self.take(words)
        return self.type(commands, *shown.splitlines(), *expected, code=code)

    def read_on(self, until=None):
        """Runs all further blocks, or those before the one with these words."""
        while self.unread and not (until and until in self.unread[0][0]):
            self.follow("")
