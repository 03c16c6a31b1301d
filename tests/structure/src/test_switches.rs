//! The product contains no code that exists only for tests, apart from `#[cfg(test)]`.

use crate::files::{assert_none, read_all};

/// What such code looks like, and what to do instead.
const UNWANTED: &[(&str, &str)] = &[
    ("RINGLEADER_BUG", "describe the bug in tests/catalogue/bugs"),
    ("cfg(feature", "choose at run time, so that no crate is compiled twice"),
];

/// Chooses whether traces are compiled in. That is an option for users, and `cargo test` never sets it.
const OPTIONAL_TRACES: &str = "crates/daemon/src/observation/traces/mod.rs";

#[test]
fn the_product_has_no_switches_for_tests() {
    let mut problems = Vec::new();
    for (file, text) in read_all("crates", ".rs").into_iter().filter(|(file, _)| file != OPTIONAL_TRACES) {
        for (line, content) in (1..).zip(text.lines()) {
            let unwanted = UNWANTED.iter().filter(|(text, _)| content.contains(text));
            problems.extend(unwanted.map(|(text, instead)| format!("{file}:{line}: `{text}`: {instead}")));
        }
    }
    assert_none(&problems, "Programs that run in production must not contain switches for tests.");
}
