//! Links in Markdown files to other files of the repository, and the pages that programs and alerts name.

use crate::files::{assert_none, read_all, root};
use std::path::Path;

/// The targets of `[text](target)`, with their line numbers. Code blocks are skipped.
fn links(text: &str) -> Vec<(usize, &str)> {
    let mut links = Vec::new();
    let mut in_code = false;
    for (number, line) in (1..).zip(text.lines()) {
        in_code ^= line.trim_start().starts_with("```");
        if !in_code {
            links.extend(line.split("](").skip(1).filter_map(|rest| Some((number, rest.split_once(')')?.0))));
        }
    }
    links
}

/// How GitHub names the place of a heading: `### P7 (log matching)` is `#p7-log-matching`.
fn anchor(heading: &str) -> String {
    let kept = heading.trim_start_matches('#').trim().to_lowercase();
    kept.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c)).collect::<String>().replace(' ', "-")
}

fn has_place(page: &Path, place: &str) -> bool {
    let text = std::fs::read_to_string(page).unwrap_or_default();
    text.lines().any(|line| line.starts_with('#') && anchor(line) == place)
}

/// Whether a path such as `docs/page.md#heading` exists.
fn leads_somewhere(path: &str) -> bool {
    match path.split_once('#') {
        Some((page, place)) => has_place(&root().join(page), place),
        None => root().join(path).exists(),
    }
}

/// Guards against a page that has moved, while messages, alerts or comments still send people there.
#[test]
fn the_pages_that_the_product_names_exist() {
    let sources = [("crates", ".rs"), ("crates", ".json"), ("proto", ".proto"), ("deploy", "")];
    let mut problems = Vec::new();
    for (file, text) in sources.into_iter().flat_map(|(directory, extension)| read_all(directory, extension)) {
        for (start, _) in text.match_indices("docs/") {
            let path = text[start..].split(|c: char| !c.is_ascii_alphanumeric() && !"/-.#".contains(c)).next().unwrap();
            let path = path.trim_end_matches('.');
            if path.contains(".md") && !leads_somewhere(path) {
                problems.push(format!("{file}: there is no {path}"));
            }
        }
    }
    assert_none(&problems, "Correct these paths.");
}

#[test]
fn links_lead_to_files_and_headings_that_exist() {
    let mut problems = Vec::new();
    for (file, text) in read_all("", ".md") {
        for (line, link) in links(&text) {
            if link.contains("://") || link.starts_with("mailto:") {
                continue;
            }
            let (path, place) = link.split_once('#').unwrap_or((link, ""));
            let directory = root().join(&file).parent().unwrap().to_owned();
            let target = if path.is_empty() { root().join(&file) } else { directory.join(path) };
            if !target.exists() {
                problems.push(format!("{file}:{line}: there is no {path}"));
            } else if !place.is_empty() && path.ends_with(".md") | path.is_empty() && !has_place(&target, place) {
                problems.push(format!("{file}:{line}: no heading fits #{place}"));
            }
        }
    }
    assert_none(&problems, "Correct these links, or remove them.");
}
