//! Files of one crate must not import each other in a circle: then none of them can be understood, tested or moved
//! alone. The same holds for the top-level folders of the crates whose folders show their architecture.

use crate::files::assert_none;
use crate::imports::{CRATES, Crate, top_level};
use std::collections::{BTreeMap, BTreeSet};

const CRATES_WITH_LAYERS: &[&str] = &["crates/daemon", "crates/dhtctl", "crates/storaged"];

/// The imports that are part of a circle, one line for each pair of files. `unit` says what a file counts as.
fn circles(package: &Crate, unit: fn(&str) -> &str) -> Vec<String> {
    let mut imports = package.imports();
    imports.retain(|import| unit(import.from) != unit(import.to));
    let mut edges: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for import in &imports {
        edges.entry(unit(import.from)).or_default().insert(unit(import.to));
    }
    let leads_to = |start: &str, goal: &str| {
        let (mut reached, mut open) = (BTreeSet::new(), vec![start]);
        while let Some(next) = open.pop() {
            open.extend(edges.get(next).into_iter().flatten().filter(|target| reached.insert(**target)));
        }
        reached.contains(goal)
    };
    let mut names: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
    for import in imports.iter().filter(|import| leads_to(unit(import.to), unit(import.from))) {
        names.entry((import.from, import.to)).or_default().push(import.name);
    }
    names.iter().map(|((from, to), names)| format!("{from} uses {} of {to}", names.join(", "))).collect()
}

fn circles_in(directory: &str, unit: fn(&str) -> &str) -> Vec<String> {
    circles(&CRATES[directory], unit).iter().map(|line| format!("{directory}/src: {line}")).collect()
}

#[test]
fn files_do_not_import_each_other_in_a_circle() {
    let problems: Vec<String> = CRATES.keys().flat_map(|directory| circles_in(directory, |file| file)).collect();
    assert_none(&problems, "Move what both sides need into a file of its own, or pass it as an argument.");
}

#[test]
fn folders_do_not_import_each_other_in_a_circle() {
    let problems: Vec<String> = CRATES_WITH_LAYERS.iter().flat_map(|name| circles_in(name, top_level)).collect();
    assert_none(&problems, "Move what both folders need into the lower one, or pass it as an argument.");
}

#[test]
fn a_circle_through_a_child_is_found() {
    let package = Crate::read(&[
        ("lib.rs", "mod commands;"),
        ("commands/mod.rs", "mod info; mod scripts; pub struct Table; fn run() { scripts::run() }"),
        ("commands/scripts.rs", "use super::info::version;"),
        ("commands/info.rs", "use super::Table;"),
    ]);
    let expected = [
        "commands/info.rs uses Table of commands/mod.rs",
        "commands/mod.rs uses run of commands/scripts.rs",
        "commands/scripts.rs uses version of commands/info.rs",
    ];
    assert_eq!(circles(&package, |file| file), expected);
}

/// Whether `a.rs` with this text forms a circle with `b/inner.rs`, which imports it.
fn closes_a_circle(text: &str) -> bool {
    let package = Crate::read(&[
        ("lib.rs", "mod a; mod b; pub use b::B as Renamed; pub use b::inner::*;"),
        ("main.rs", "fn main() {}"),
        ("a.rs", text),
        ("a/tests.rs", "use crate::b::B; use super::A;"),
        ("b/mod.rs", "pub mod inner; pub use inner::B;"),
        ("b/inner.rs", "use crate::a::A; pub struct B;"),
    ]);
    !circles(&package, |file| file).is_empty()
}

#[test]
fn every_way_to_import_is_seen() {
    for text in [
        "use crate::b::inner::B;",
        "use crate::{b::{inner::{B as _,}}, a};",
        "use crate::Renamed;",
        "use crate::B;",
        "use super::b::inner::*;",
        "use crate::b::*; fn f(_: B) {}",
        "use crate::b::{self as other}; fn f(_: other::B) {}",
        "pub(crate) use crate::b::B; fn f(_: B) {}",
        "fn f() { for _ in 0..crate::b::B::COUNT {} }",
        "fn f<'a>() { g(\"http://\\\"\", '\"', r#\"\"\"#, crate::b::B) }",
        "#[cfg(test)]\nmod tests;\nuse crate::b::B;",
        "struct S { #[cfg(test)] count: u8, b: crate::b::B }",
    ] {
        assert!(closes_a_circle(text), "{text}");
    }
}

#[test]
fn comments_strings_tests_and_re_exports_import_nothing() {
    for text in [
        "/// See [`crate::b::B`].\nfn f() { /* crate::b::B */ g(\"crate::b::B\") }",
        "#[cfg(test)]\nmod tests { fn f() {} use crate::b::B; }",
        "#[cfg(test)]\nfn f<T, U>(_: crate::b::B) {}",
        "pub use crate::b::B;",
        "mod open; pub use crate::b::B as open;",
    ] {
        assert!(!closes_a_circle(text), "{text}");
    }
}

#[test]
fn folders_can_form_a_circle_although_their_files_do_not() {
    let package = Crate::read(&[
        ("lib.rs", ""),
        ("a/mod.rs", "use crate::b::B;"),
        ("a/low.rs", ""),
        ("b/mod.rs", "use crate::a::low::Low;"),
    ]);
    assert_eq!(circles(&package, |file| file), [""; 0]);
    assert_eq!(circles(&package, top_level), ["a/mod.rs uses B of b/mod.rs", "b/mod.rs uses Low of a/low.rs"]);
}
