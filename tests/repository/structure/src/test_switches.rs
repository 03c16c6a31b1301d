//! The product contains no code that exists only for tests, apart from `#[cfg(test)]`.

use crate::files::{assert_none, read_all};

/// What such code looks like, and what to do instead.
const UNWANTED: &[(&str, &str)] = &[
    ("RINGLEADER_BUG", "describe the bug in tests/repository/catalogue/bugs"),
    ("cfg(feature", "choose at run time, so that no crate is compiled twice"),
];

/// They choose whether traces are compiled in, and whether Python's extension is. Those are options for users, and `cargo test` never
/// sets them.
const OPTIONS: [&str; 2] = ["crates/daemon/src/observation/traces/mod.rs", "crates/python/src/lib.rs"];

#[test]
fn the_product_has_no_switches_for_tests() {
    let mut problems = Vec::new();
    for (file, text) in read_all("crates", ".rs").into_iter().filter(|(file, _)| !OPTIONS.contains(&file.as_str())) {
        for (line, content) in (1..).zip(text.lines()) {
            let unwanted = UNWANTED.iter().filter(|(text, _)| content.contains(text));
            problems.extend(unwanted.map(|(text, instead)| format!("{file}:{line}: `{text}`: {instead}")));
        }
    }
    assert_none(&problems, "Programs that run in production must not contain switches for tests.");
}
