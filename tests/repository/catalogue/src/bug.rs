//! What the TOML files say: the bugs, the systems they are known from, and the tests that catch them.

use crate::switches::{Switch, add_switches};
use anyhow::{Context, Result};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::str::FromStr;

/// Everything in `bugs/*.toml` and `references.toml`.
#[derive(Debug)]
pub struct Catalogue {
    /// Sorted by crate, then as in the file.
    pub bugs: Vec<Bug>,
    pub references: Vec<Reference>,
}

/// One way to break the code.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Bug {
    /// `CRATE::NAME` once loaded; the file holds only `NAME`.
    pub name: String,
    pub what: String,
    /// The rule of `docs/internals/protocol.md` that it breaks, or a word for the feature.
    pub rule: String,
    /// Titles of [`Catalogue::references`].
    #[serde(default)]
    pub known_from: Vec<String>,
    /// Each of these must catch it.
    pub caught_by: Vec<Catcher>,
    #[serde(default, rename = "change")]
    pub changes: Vec<Change>,
}

/// Replaces one piece of text in one file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Change {
    /// Relative to the workspace.
    pub file: String,
    pub find: String,
    pub replace: String,
}

/// A system that had such a bug.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reference {
    pub title: String,
    pub url: String,
}

/// A test that is expected to catch a bug.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Deserialize)]
#[serde(try_from = "String")]
pub enum Catcher {
    /// `seeds`, `seeds of SCENARIO`: the simulator.
    Seeds { scenario: Option<String> },
    /// `seeds of backup`, `seeds of fronts`: the simulator of services.
    ServiceSeeds { subject: String },
    /// `seeds of clients`: the simulator of the client library.
    ClientSeeds,
    /// `world NAME`: the model checker.
    World { name: String },
    /// `test PACKAGE TARGET FILTER`: a package's own tests. `TARGET` is `lib` for unit tests.
    Test { package: String, target: String, filter: String },
}

impl FromStr for Catcher {
    type Err = String;

    fn from_str(text: &str) -> Result<Catcher, String> {
        let words: Vec<&str> = text.split_whitespace().collect();
        Ok(match words[..] {
            ["seeds"] => Catcher::Seeds { scenario: None },
            ["seeds", "of", subject @ ("backup" | "fronts")] => Catcher::ServiceSeeds { subject: subject.into() },
            ["seeds", "of", "clients"] => Catcher::ClientSeeds,
            ["seeds", "of", scenario] => Catcher::Seeds { scenario: Some(scenario.into()) },
            ["world", name] => Catcher::World { name: name.into() },
            ["test", package, target] => {
                Catcher::Test { package: package.into(), target: target.into(), filter: String::new() }
            }
            ["test", package, target, filter] => {
                Catcher::Test { package: package.into(), target: target.into(), filter: filter.into() }
            }
            _ => {
                let expected = "`seeds`, `seeds of SCENARIO`, `world NAME` or `test PACKAGE TARGET [FILTER]`";
                return Err(format!("expected {expected}, found {text:?}"));
            }
        })
    }
}

impl TryFrom<String> for Catcher {
    type Error = String;

    fn try_from(text: String) -> Result<Catcher, String> {
        text.parse()
    }
}

impl fmt::Display for Catcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Catcher::Seeds { scenario: None } => write!(f, "seeds"),
            Catcher::Seeds { scenario: Some(scenario) } => write!(f, "seeds of {scenario}"),
            Catcher::ServiceSeeds { subject } => write!(f, "seeds of {subject}"),
            Catcher::ClientSeeds => write!(f, "seeds of clients"),
            Catcher::World { name } => write!(f, "world {name}"),
            Catcher::Test { package, target, filter } => write!(f, "test {package} {target} {filter}").map(|()| ()),
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct BugFile {
    bug: Vec<Bug>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReferenceFile {
    reference: Vec<Reference>,
}

impl Catalogue {
    /// Reads the TOML files of this workspace.
    ///
    /// # Errors
    /// If a file cannot be read or is not as the README describes.
    pub fn load(workspace: &Path) -> Result<Catalogue> {
        let directory = workspace.join("tests/repository/catalogue");
        let path = directory.join("references.toml");
        let references: ReferenceFile = toml::from_str(&read(&path)?).with_context(|| path.display().to_string())?;
        let entries = std::fs::read_dir(directory.join("bugs"))?.collect::<Result<Vec<_>, _>>()?;
        let mut paths: Vec<_> = entries.into_iter().map(|entry| entry.path()).collect();
        paths.sort();
        let mut bugs = Vec::new();
        for path in paths.iter().filter(|path| path.extension().is_some_and(|extension| extension == "toml")) {
            let file: BugFile = toml::from_str(&read(path)?).with_context(|| path.display().to_string())?;
            let package = path.file_stem().unwrap_or_default().to_string_lossy();
            let named = |bug: Bug| Bug { name: format!("{package}::{}", bug.name), ..bug };
            bugs.extend(file.bug.into_iter().map(named));
        }
        Ok(Catalogue { bugs, references: references.reference })
    }

    /// The changes of all bugs, by file.
    pub fn switches(&self) -> BTreeMap<&str, Vec<Switch<'_>>> {
        let mut files: BTreeMap<&str, Vec<Switch<'_>>> = BTreeMap::new();
        for (number, bug) in self.bugs.iter().enumerate() {
            for Change { file, find, replace } in &bug.changes {
                files.entry(file).or_default().push(Switch { number, name: &bug.name, find, replace });
            }
        }
        files
    }

    /// Everything that is wrong with the descriptions, one line each. Needs no compiler.
    pub fn problems(&self, workspace: &Path) -> Vec<String> {
        let mut problems = Vec::new();
        let titles: BTreeSet<&str> = self.references.iter().map(|reference| reference.title.as_str()).collect();
        let used: BTreeSet<&str> = self.bugs.iter().flat_map(|bug| &bug.known_from).map(String::as_str).collect();
        problems
            .extend(titles.difference(&used).map(|title| format!("references.toml: no bug is known from {title:?}")));
        let mut names = BTreeSet::new();
        for Bug { name, known_from, caught_by, changes, .. } in &self.bugs {
            if !names.insert(name) {
                problems.push(format!("{name}: there are two bugs with this name"));
            }
            if caught_by.is_empty() {
                problems.push(format!("{name}: `caught_by` names no test that catches it"));
            }
            if changes.is_empty() {
                problems.push(format!("{name}: has no `[[bug.change]]` that says how to make it"));
            }
            let unknown = known_from.iter().filter(|title| !titles.contains(title.as_str()));
            problems.extend(unknown.map(|title| format!("{name}: references.toml has no {title:?}")));
        }
        for (file, switches) in self.switches() {
            match read(&workspace.join(file)) {
                Ok(source) => problems.extend(add_switches(&source, &switches).err().into_iter().flatten()),
                Err(error) => {
                    let names: Vec<&str> = switches.iter().map(|switch| switch.name).collect();
                    problems.push(format!("{}: {error:#}", names.join(", ")));
                }
            }
        }
        problems
    }
}

fn read(path: &Path) -> Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}
