#!/usr/bin/env python3
"""Runs the commands of the README and the book as they are written there: see README.md.

run.py PROGRAM [PAGE...]    dhtctl, and for example docs/start/tutorial.md; by default all pages, and mdBook
"""

import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.dont_write_bytecode = True

import bad_day
import html_book
import pages
import traces
from reader import ROOT, Reader, blocks_of

PAGES = {
    "README.md": pages.readme,
    "docs/start/install.md": pages.install,
    "docs/start/tutorial.md": pages.tutorial,
    "docs/start/import.md": pages.imports,
    "docs/build/transactions.md": pages.transactions,
    "docs/build/rust.md": pages.rust,
    "docs/reference/cluster-settings.md": pages.cluster_settings,
    "docs/reference/command-line.md": pages.command_line,
    "docs/operate/backups.md": pages.backups,
    "docs/operate/users.md": pages.users,
    "docs/operate/security.md": pages.security,
    "docs/operate/engines.md": pages.engines,
    "docs/build/redis.md": pages.redis,
    "docs/build/etcd.md": pages.etcd,
    "docs/build/http.md": pages.http,
    "docs/build/grpc.md": pages.grpc,
    "docs/operate/traces.md": traces.traces,
    "docs/operate/operations.md": bad_day.operations,
}
# Their commands start other tests and benchmarks.
LEFT_OUT = ["docs/reference/benchmarks.md", "docs/internals/contributing.md"]
PAGE_MAX_S = 1800


def follow(page):
    """Runs inside the page's namespaces."""
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    # Otherwise, the page's playground would avoid the ports of those in other networks.
    subprocess.run("mount --mkdir --types tmpfs ports /tmp/ringleader-ports".split(), check=True)
    reader = Reader(page)
    try:
        PAGES[page](reader)
        assert not reader.unread, f"these commands were not run: {reader.unread}"
    except AssertionError:
        subprocess.run("find . -name '*.log' | xargs -r tail -n 5", shell=True)
        raise


def follow_in_isolation(program, page):
    """Gives the page an empty home directory and a network of its own. All its processes end with it."""
    transcript = ROOT / "target/book-transcripts" / f"{Path(page).stem}.txt"
    transcript.parent.mkdir(parents=True, exist_ok=True)
    began = time.monotonic()
    with tempfile.TemporaryDirectory() as home, transcript.open("w") as output, open("/proc/self/ns/net") as network:
        Path(home, "bin").mkdir()
        Path(home, "bin/dhtctl").symlink_to(program)
        environment = {
            "CARGO_HOME": str(Path.home() / ".cargo"),
            "RUSTUP_HOME": str(Path.home() / ".rustup"),
            **{name: value for name, value in os.environ.items() if not name.startswith(("DHT_", "XDG_", "OTEL_"))},
            "HOME": home,
            "TMPDIR": home,
            "PATH": f"{home}/bin:{os.environ['PATH']}",
            # For cargo, which downloads the dependencies of the examples.
            "OUTER_NETWORK": f"/proc/1/fd/{network.fileno()}",
        }
        command = f"unshare --net --pid --fork --kill-child --mount-proc timeout {PAGE_MAX_S}".split()
        command += [sys.executable, "-u", Path(__file__).resolve(), "--inside", page]
        code = subprocess.call(command, cwd=home, env=environment, stdout=output, stderr=output, pass_fds=[network.fileno()])
    print(f"{time.monotonic() - began:4.0f} s  {page}: {f'FAILED, see {transcript}' if code else 'ok'}", flush=True)
    return code == 0


def main():
    if len(sys.argv) < 2 or not set(sys.argv[2:]) <= set(PAGES):
        sys.exit(__doc__)
    program, *chosen = sys.argv[1:]
    if program == "--inside":
        return follow(chosen[0])
    if os.geteuid() != 0:
        sys.exit("run this as root: it creates namespaces")
    if not chosen:
        html_book.check()
        for page in (str(path.relative_to(ROOT)) for path in ROOT.glob("docs/*/*.md")):
            assert page in PAGES or page in LEFT_OUT or not blocks_of(page), f"{page} has commands: add it to PAGES"
    results = [follow_in_isolation(Path(program).resolve(strict=True), page) for page in chosen or PAGES]
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main()
