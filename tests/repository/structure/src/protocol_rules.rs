//! The rules P1, P2, … : `docs/internals/protocol.md` lists them, `rules-*.md` beside it explain them, and comments in the code cite them.

use crate::files::{assert_none, read_all, root};
use std::collections::{BTreeMap, BTreeSet};

/// Number and name, from headings like `### P7 (log matching)`.
fn documented() -> BTreeMap<u32, String> {
    let pages = read_all("docs", ".md");
    let lines =
        pages.iter().filter(|(file, _)| file.starts_with("docs/internals/rules-")).flat_map(|(_, text)| text.lines());
    let headings = lines.filter_map(|line| line.strip_prefix("##")?.trim_start_matches('#').strip_prefix(" P"));
    headings
        .filter(|heading| heading.starts_with(|first: char| first.is_ascii_digit()))
        .map(|heading| {
            let (number, name) = heading.split_once(" (").expect("a rule's heading is `### P7 (its name)`");
            (number.parse().unwrap(), name.trim_end_matches(')').to_owned())
        })
        .collect()
}

/// The rules cited in a line of code, each with its name if there is one: `P7 (log matching)` or `(P7, log matching)`.
fn citations(line: &str) -> Vec<(u32, Option<&str>)> {
    let mut found = Vec::new();
    let Some((_, comment)) = line.split_once("//") else { return found };
    for (place, _) in comment.match_indices('P') {
        let is_start = !comment[..place].ends_with(|c: char| c.is_alphanumeric() || c == '_');
        let rest = &comment[place + 1..];
        let digits = rest.len() - rest.trim_start_matches(|c: char| c.is_ascii_digit()).len();
        let (number, rest) = rest.split_at(digits);
        if !is_start || digits == 0 || rest.starts_with(|c: char| c.is_alphanumeric() || c == '_') {
            continue;
        }
        let rest =
            rest.strip_prefix(" (").or_else(|| rest.strip_prefix(", ").filter(|_| comment[..place].ends_with('(')));
        let name = rest.and_then(|rest| rest.split_once(')')).map(|(name, _)| name);
        // `(P1, P2)`
        let name = name.filter(|name| !name.starts_with('P'));
        found.extend(number.parse().ok().map(|number| (number, name)));
    }
    found
}

#[test]
fn the_code_cites_rules_that_exist_by_their_names() {
    let rules = documented();
    let mut problems = Vec::new();
    for (file, text) in [read_all("crates", ".rs"), read_all("tests", ".rs")].concat() {
        for (line, content) in (1..).zip(text.lines()) {
            for (number, name) in citations(content) {
                match (rules.get(&number), name) {
                    (None, _) => problems.push(format!("{file}:{line}: there is no rule P{number}")),
                    (Some(rule), Some(name)) if name != rule => {
                        problems.push(format!("{file}:{line}: P{number} is `{rule}`, not `{name}`"));
                    }
                    _ => {}
                }
            }
        }
    }
    assert_none(&problems, "docs/internals/protocol.md lists the rules. Cite one as `// P7 (log matching): …`.");
}

#[test]
fn the_index_links_every_rule() {
    let index = std::fs::read_to_string(root().join("docs/internals/protocol.md")).unwrap();
    let labels = documented().into_iter().map(|(number, name)| format!("[P{number} {name}]"));
    assert_none(
        &Vec::from_iter(labels.filter(|label| !index.contains(label))),
        "docs/internals/protocol.md lacks these links.",
    );
}

#[test]
fn every_rule_is_cited_by_the_product() {
    let code = read_all("crates", ".rs");
    let lines = code.iter().filter(|(file, _)| file.contains("/src/")).flat_map(|(_, text)| text.lines());
    let cited: BTreeSet<u32> = lines.flat_map(citations).map(|(number, _)| number).collect();
    let uncited = documented().into_iter().filter(|(number, _)| !cited.contains(number));
    let problems: Vec<String> = uncited.map(|(number, name)| format!("P{number} ({name})")).collect();
    assert_none(&problems, "No comment in crates/*/src cites these rules. Cite each where the code keeps it.");
}
