#!/usr/bin/env python3
"""Tests what qualify.py concludes from changed files and from logs."""

import unittest

from qualify import SCRIPT, git, judge, read_rows
from suite_inputs import INPUTS, TOP, commands_of, paths_of

# A suite, a file that voids its result, and one that doesn't.
CHANGES = [
    ("model", "crates/replcore/src/lib.rs", "docs/internals/protocol.md"),
    ("model", "Cargo.lock", "tests/simulators/model/README.md"),
    ("sim", "tests/libraries/check/src/lib.rs", "crates/dhtctl/src/lib.rs"),
    ("viewleaders", "tests/libraries/doubles/src/lib.rs", "crates/storaged/src/lib.rs"),
    ("redis", "proto/kv.proto", "tests/simulators/sim/src/lib.rs"),
    ("book", "docs/operate/operations.md", "tests/processes/chaos/src/lib.rs"),
    ("deploy", "deploy/helm/README.md", "docs/operate/operations.md"),
    ("a-new-suite", "deploy/package.sh", "README.md"),
]


class Inputs(unittest.TestCase):
    def test_a_suite_depends_on_its_own_files(self):
        for suite, own, other in CHANGES:
            files = git("ls-files", "--", *paths_of(suite)).stdout.splitlines()
            self.assertIn(own, files, suite)
            self.assertNotIn(other, files, suite)

    def test_each_suite_has_inputs_that_exist(self):
        self.assertEqual(set(INPUTS), set(read_rows()))
        self.assertEqual([path for paths in INPUTS.values() for path in paths.split() if path != "." and not list(TOP.glob(path))], [])

    def test_a_suite_depends_on_its_own_commands(self):
        script = (TOP / SCRIPT).read_text()
        changed = script.replace("tester model", "tester model --threads 1")
        self.assertNotEqual(commands_of("model", script), commands_of("model", changed))
        self.assertEqual(commands_of("sim", script), commands_of("sim", changed))


class Logs(unittest.TestCase):
    def test_a_failure_keeps_its_seed_or_its_test(self):
        for line, kept in [
            ("seed 2822 (storm) violated P7: logs differ", "seed 2822"),
            ("seed 17 has failed; SIMULATED_SEEDS=17..18 repeats it", "seed 17"),
            ("repeat with: dht-chaos run --seed 35 --secure", "--seed 35"),
            ("    test undo::a_prefix_comes_back ... FAILED", "undo::a_prefix_comes_back"),
            ("not caught: wal::SyncRetried", "wal::SyncRetried"),
        ]:
            self.assertEqual(judge(1, f"other\n{line}\n"), f"**failed:** {kept}")

    def test_skipped_tests_are_no_pass(self):
        self.assertIn("incomplete", judge(0, "skipped: a_full_disk needs root\n"))

    def test_the_tests_of_all_runners_are_counted(self):
        log = "test result: ok. 1 passed; 0 failed\n     Summary [ 9.1s] 20 tests run: 20 passed, 7 skipped\n300 passed in 2s\n"
        self.assertEqual(judge(0, log), "passed: 321 tests")


if __name__ == "__main__":
    unittest.main()
