//! The seed that caught each bug the last time. Trying it first saves the search.
//!
//! It is only a hint: a change of a simulator may give the seed another story, and then the search begins at 0 again.

use crate::{Bug, Catalogue, Catcher};
use anyhow::{Context, Result};
use std::collections::BTreeMap;
use std::path::Path;

const FILE: &str = "tests/repository/catalogue/last_seeds.txt";
const HEADER: &str = "# `cargo run -p catalogue -- --update-seeds` writes this file.\n";

/// By bug and simulator.
#[derive(Debug)]
pub struct LastSeeds(BTreeMap<String, u64>);

impl LastSeeds {
    /// # Errors
    /// If the file cannot be read, or has a line without a seed.
    pub fn load(workspace: &Path) -> Result<LastSeeds> {
        let text = std::fs::read_to_string(workspace.join(FILE)).with_context(|| format!("cannot read {FILE}"))?;
        let parse = |line: &str| {
            let parsed = line.rsplit_once(": ").and_then(|(name, seed)| Some((name.to_owned(), seed.parse().ok()?)));
            parsed.with_context(|| format!("{FILE}: {line:?} names no seed; delete that line"))
        };
        text.lines().filter(|line| !line.starts_with('#')).map(parse).collect::<Result<_>>().map(LastSeeds)
    }

    pub fn get(&self, bug: &Bug, catcher: &Catcher) -> Option<u64> {
        self.0.get(&name(bug, catcher)).copied()
    }

    pub fn set(&mut self, bug: &Bug, catcher: &Catcher, seed: u64) {
        self.0.insert(name(bug, catcher), seed);
    }

    /// Leaves out the bugs that the catalogue no longer has.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn save(&self, workspace: &Path, catalogue: &Catalogue) -> Result<()> {
        let names = catalogue.bugs.iter().flat_map(|bug| bug.caught_by.iter().map(|catcher| name(bug, catcher)));
        let lines: String =
            names.filter_map(|name| self.0.get(&name).map(|seed| format!("{name}: {seed}\n"))).collect();
        std::fs::write(workspace.join(FILE), format!("{HEADER}{lines}")).with_context(|| format!("cannot write {FILE}"))
    }
}

fn name(bug: &Bug, catcher: &Catcher) -> String {
    format!("{}, {catcher}", bug.name)
}
