//! The table in the README.

use crate::{Bug, Catalogue};

/// The table starts after this line, and ends the page.
const START: &str = "<!-- `cargo run -p catalogue -- --update-readme` writes the rest of this page. -->\n";

/// The README with its table up to date; `None` if it has no place for one.
pub fn update(readme: &str, catalogue: &Catalogue) -> Option<String> {
    let (text, _) = readme.split_once(START)?;
    let mut page = format!("{text}{START}\n| bug | what goes wrong | rule | known from | caught by |\n");
    page.push_str("| --- | --- | --- | --- | --- |\n");
    for Bug { name, what, rule, known_from, caught_by, .. } in &catalogue.bugs {
        let link = |title: &String| {
            let reference = catalogue.references.iter().find(|reference| reference.title == *title);
            reference.map_or_else(|| title.clone(), |reference| format!("[{title}]({})", reference.url))
        };
        let known_from: Vec<String> = known_from.iter().map(link).collect();
        let caught_by: Vec<String> = caught_by.iter().map(ToString::to_string).collect();
        let (known_from, caught_by) = (known_from.join("; "), caught_by.join("; "));
        page.push_str(&format!("| {name} | {what} | {rule} | {known_from} | {caught_by} |\n"));
    }
    Some(page)
}
