#!/usr/bin/env python3
"""Looks for rare faults: runs the simulators, chaos and the fuzzers on new seeds, for as long as it is given.

The kinds take turns. It goes on after a failure, and keeps that turn's folder in target/soak: the log begins with the commit and
the command, which has the seed. The machine should do nothing else meanwhile.
"""

import argparse
import os
import random
import shlex
import shutil
import subprocess
import sys
import time
from dataclasses import dataclass

from qualify import TOP, git, judge

TURN_MINUTES_MAX = 10
# Far from the seeds of the gate and the qualification. A turn never gets to the end of its range.
FIRST_SEEDS = range(10**6, 10**12)
SEEDS_IN_A_TURN = 10**8
# These take about two minutes each.
VIEWLEADER_SEEDS_PER_MINUTE = 1
CHAOS = "run --seed {seed} --minutes {minutes} --report {folder}/report"


@dataclass(frozen=True)
class Kind:
    """A program of this workspace, or a command. In `line`, the names in braces are filled in for each turn."""

    line: str
    program: str = ""
    # Builds what the command needs, so that compiling takes nothing from its turn.
    build: str = ""
    needs_root: bool = False

    def command(self, profile: str) -> str:
        folder = "debug" if profile == "dev" else profile
        return f"target/{folder}/{self.program} {self.line}" if self.program else self.line

    def build_command(self, profile: str) -> str:
        return f"cargo build-testers --profile {profile}" if self.program else self.build


# Unlike --release, this keeps openraft's assertions. Nearly all the time goes to generic code of other crates.
VIEWLEADERS = "cargo test --config profile.dev.opt-level=1 --config profile.dev.package.validit.debug-assertions=true -p viewleader --test all"
KINDS = {
    "sim": Kind("--seeds {seeds} --minutes {minutes}", "sim"),
    "availability": Kind("--scenario availability --seeds {seeds} --minutes {minutes}", "sim"),
    "backup": Kind("backup --seeds {seeds} --minutes {minutes}", "service-sim"),
    "fronts": Kind("fronts --seeds {seeds} --minutes {minutes}", "service-sim"),
    "clients": Kind("--seeds {seeds} --minutes {minutes}", "client-sim"),
    "model": Kind("--walk {seed} --search-seconds {seconds}", "model"),
    "viewleaders": Kind(f"env SIMULATED_SEEDS={{few_seeds}} {VIEWLEADERS} simulated_network::faults -- --ignored", build=f"{VIEWLEADERS} --no-run"),
    "chaos": Kind(CHAOS, "dht-chaos"),
    "power": Kind(f"{CHAOS} --rapid --faults power-one,power-majority,power-all --nodes 3 --workloads bulk,sets", "dht-chaos"),
    "zones": Kind(
        f"{CHAOS} --netns --nodes 12 --zones 3 --clients 1 --workloads registers,sets,bank,locks,watches,bulk --faults zones,kill,members",
        "dht-chaos",
        needs_root=True,
    ),
    # It draws its own seeds, and its log names the file with an input that fails.
    "fuzz": Kind("tests/simulators/fuzz/run.sh all {seconds_per_decoder}", build="tests/simulators/fuzz/run.sh build"),
}


def take_turn(name: str, minutes: int, profile: str) -> bool:
    seed = random.choice(FIRST_SEEDS)
    folder = TOP / "target/soak" / f"{time.strftime('%Y%m%d-%H%M%S')}-{name}"
    folder.mkdir(parents=True)
    decoders = len(list((TOP / "tests/simulators/fuzz/src/targets").glob("*.rs"))) - 1
    command = KINDS[name].command(profile).format(
        seed=seed,
        seeds=f"{seed}..{seed + SEEDS_IN_A_TURN}",
        few_seeds=f"{seed}..{seed + minutes * VIEWLEADER_SEEDS_PER_MINUTE}",
        minutes=minutes,
        seconds=60 * minutes,
        seconds_per_decoder=max(1, 60 * minutes // decoders),
        folder=shlex.quote(str(folder)),
    )
    print(f"{name}, seed {seed}: ", end="", flush=True)
    path = folder / "log"
    path.write_text(f"commit {git('describe', '--always', '--dirty').stdout.strip()}\n{command}\n\n")
    with path.open("a") as log:
        ended = subprocess.run(shlex.split(command), cwd=TOP, stdin=subprocess.DEVNULL, stdout=log, stderr=log, check=False)
    result = judge(ended.returncode, path.read_text(errors="replace").partition("\n\n")[2]).replace("*", "")
    if ended.returncode == 0:
        shutil.rmtree(folder)
    print(result if ended.returncode == 0 else f"{result}; see {path.relative_to(TOP)}", flush=True)
    return ended.returncode == 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("minutes", type=int, help="how long to run, without the time for building")
    parser.add_argument("kinds", nargs="*", metavar="KIND", help="only these: " + ", ".join(KINDS))
    parser.add_argument("--profile", default="release", help="Cargo's profile; dev builds sooner and runs slower")
    arguments = parser.parse_args()
    if unknown := set(arguments.kinds) - set(KINDS):
        parser.error(f"there is no kind {min(unknown)}; choose from {', '.join(KINDS)}")
    if arguments.minutes < 1:
        parser.error("give at least one minute")
    names = list(dict.fromkeys(arguments.kinds or KINDS))
    for name in [name for name in names if KINDS[name].needs_root and os.geteuid() != 0]:
        if arguments.kinds:
            parser.error(f"{name} needs root")
        print(f"skipped: {name} needs root")
        names.remove(name)
    for build in dict.fromkeys(KINDS[name].build_command(arguments.profile) for name in names):
        if subprocess.run(shlex.split(build), cwd=TOP, check=False).returncode != 0:
            sys.exit(f"`{build}` has failed; nothing was run")

    # In a random order, so that short soaks don't always leave out the same kinds.
    random.shuffle(names)
    end = time.monotonic() + 60 * arguments.minutes
    turns, failed = 0, 0
    while (minutes_left := round((end - time.monotonic()) / 60)) > 0:
        share = minutes_left // (len(names) - turns % len(names))
        failed += not take_turn(names[turns % len(names)], min(max(share, 1), TURN_MINUTES_MAX), arguments.profile)
        turns += 1
        # A kind that can't start would otherwise fill the disk with logs.
        if failed >= 2 * len(names):
            break
    print(f"{turns - failed} turns passed, and {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit("interrupted; the folder of the last turn stays in target/soak")
