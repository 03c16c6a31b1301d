//! Whether the descriptions of the bugs still fit the code. Needs no build of the copy, and takes less than a second.

use catalogue::switches::{Switch, add_switches};
use catalogue::{Catalogue, Catcher, scratch, table, workspace};
use std::collections::{BTreeMap, BTreeSet};

/// Guards against a change of the code that silently removes a bug from the catalogue.
#[test]
fn every_bug_fits_the_code() {
    let problems = Catalogue::load(workspace()).unwrap().problems(workspace());
    let help = "tests/repository/catalogue/README.md explains the format";
    assert!(problems.is_empty(), "in tests/repository/catalogue/bugs/*.toml:\n{}\n{help}", problems.join("\n"));
}

/// Guards against a bug whose test was renamed or deleted.
#[test]
fn every_catcher_exists() {
    let mut sources = BTreeMap::new();
    for bug in Catalogue::load(workspace()).unwrap().bugs {
        for catcher in &bug.caught_by {
            let (package, name) = match catcher {
                Catcher::Seeds { scenario } => ("sim", scenario.clone().unwrap_or_default()),
                Catcher::ServiceSeeds { subject } => ("service-sim", subject.clone()),
                Catcher::World { name } => ("model", name.clone()),
                Catcher::ClientSeeds => continue,
                Catcher::Test { package, filter, .. } => (package.as_str(), filter.clone()),
            };
            let source = sources.entry(package.to_owned()).or_insert_with(|| source_of(package));
            let exists = !source.is_empty() && name.split("::").all(|part| source.contains(part));
            assert!(exists, "{} is caught by `{catcher}`, which does not exist", bug.name);
        }
    }
}

fn source_of(package: &str) -> String {
    let mut files = BTreeSet::new();
    let parents = ["crates", "tests/libraries", "tests/processes", "tests/repository", "tests/simulators"];
    for directory in parents.map(|parent| workspace().join(parent).join(package)) {
        scratch::find_files(&directory, &directory, &mut files).expect("the sources can be listed");
    }
    files.iter().filter_map(|file| std::fs::read_to_string(file).ok()).collect()
}

#[test]
fn the_readme_lists_every_bug() {
    let readme = std::fs::read_to_string(workspace().join("tests/repository/catalogue/README.md")).unwrap();
    let updated = table::update(&readme, &Catalogue::load(workspace()).unwrap());
    let command = "cargo run -p catalogue -- --update-readme";
    assert!(updated.as_ref() == Some(&readme), "the table is out of date; run: {command}");
}

fn switch<'a>(number: usize, find: &'a str, replace: &'a str) -> Switch<'a> {
    Switch { number, name: "x", find, replace }
}

#[test]
fn switches_may_be_identical_or_nested() {
    let source = "let a = b + c; d();";
    let switches = [switch(1, "b", "0"), switch(2, "b + c", "9"), switch(3, "b + c", "8"), switch(4, "d();", "")];
    let expected = "let a = (if crate::broken(2 /* x */) { 9 } else if crate::broken(3 /* x */) { 8 } else \
                    { (if crate::broken(1 /* x */) { 0 } else { b }) + c }); if crate::broken(4 /* x */) {  } else { d(); }";
    assert_eq!(add_switches(source, &switches).unwrap(), expected);
}

#[test]
fn a_change_must_fit_exactly_one_place() {
    let source = "a + b + c + a";
    let problems = |switches: &[Switch<'_>]| add_switches(source, switches).unwrap_err().join("\n");
    assert!(problems(&[switch(1, "a", "")]).contains("occurs 2 times"));
    assert!(problems(&[switch(1, "d", "")]).contains("no longer contains"));
    assert!(problems(&[switch(1, "a + b", ""), switch(2, "b + c", "")]).contains("overlap"));
}

/// Guards against a copy that no longer builds after a crate was renamed.
#[test]
fn the_copy_loses_the_folder_of_a_removed_crate() {
    let copy = tempfile::tempdir().unwrap();
    let old = copy.path().join("crates/removed");
    std::fs::create_dir_all(old.join("src")).unwrap();
    std::fs::write(old.join("src/lib.rs"), "").unwrap();
    scratch::update(&Catalogue::load(workspace()).unwrap(), workspace(), copy.path()).unwrap();
    assert!(!old.exists() && copy.path().join("crates/types/src/lib.rs").exists());
}
