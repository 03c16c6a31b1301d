//! Keeps a test that did not do its work from passing unnoticed.

use std::io::Write;

/// Prints `skipped: TEST needs WHAT`. Call it if a test ends early, or does less, because the machine lacks something.
pub fn report_skipped(test: &str, needs: &str) {
    // The test harness hides what `eprintln!` prints in a test that passes. A single write keeps the line in one piece.
    let line = format!("skipped: {test} needs {needs}\n");
    let _closed = std::io::stderr().write_all(line.as_bytes());
}
