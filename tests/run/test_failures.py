#!/usr/bin/env python3
"""Tests that failures.py finds the cause of a failure among everything else that a step prints."""

import unittest

from failures import report

NEXTEST = """\
        PASS [   2.102s] (1/3) e2e::all fine
        FAIL [ 118.556s] (2/3) e2e::all broken
  stdout ───

    running 1 test
    test broken ... FAILED

  stderr ───
    Error: --- v1
    2027-01-05T18:45:45.318309Z  INFO viewleader::leader_task: leading the group
    --- s1

    Caused by:
        0: the load has stopped
        1: deadline has elapsed

    Stack backtrace:
       0: anyhow::error::<impl anyhow::Error>::msg
                 at ./nptl/pthread_create.c:442:8

        PASS [  22.406s] (3/3) e2e::all also_fine
     Summary [ 120.251s] 3 tests run: 2 passed, 1 failed, 0 skipped
        FAIL [ 118.556s] (2/3) e2e::all broken
error: test run failed
"""
CARGO_TEST = """\
failures:

---- first stdout ----
printed before
thread 'first' (7) panicked at src/lib.rs:1:1:
1 is not 2
note: run with `RUST_BACKTRACE=1` environment variable to display a backtrace

---- second stdout ----
Error: it is gone

failures:
    first
    second
"""


class Report(unittest.TestCase):
    def test_the_cause_is_found_behind_the_logs_of_servers(self):
        self.assertEqual(report({"slow": NEXTEST}), "e2e::all broken\n    0: the load has stopped | 1: deadline has elapsed\n")

    def test_each_failed_test_is_named(self):
        first = "first\n    thread 'first' (7) panicked at src/lib.rs:1:1: | 1 is not 2\n"
        self.assertEqual(report({"quick": CARGO_TEST}), first + "second\n    Error: it is gone\n")

    def test_other_steps_show_their_first_error_or_their_end(self):
        self.assertEqual(report({"clippy": "Checking\nerror: unused\n"}), "clippy\n    error: unused\n")
        self.assertTrue(report({"releases": "fine\n" * 1000 + "a lock is gone\n"}).endswith("fine | a lock is gone\n"))


if __name__ == "__main__":
    unittest.main()
