//! Which crate may use which. A wrong dependency would bring I/O into a pure crate, or
//! spread a library that only one crate should know.

use crate::files::{assert_none, read_all, root};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use toml::{Table, Value};

/// Each crate, and the other crates of this workspace that it may use. Dev-dependencies don't count.
const MAY_USE: &[(&str, &[&str])] = &[
    ("types", &[]),
    ("tls", &["types"]),
    ("wire", &["types", "tls"]),
    ("viewcore", &["types"]),
    ("replcore", &["types"]),
    ("wal", &["types"]),
    ("engine", &["types"]),
    ("input", &[]),
    ("daemon", &["types", "input", "wal", "tls", "wire"]),
    ("viewleader", &["types", "tls", "wire", "viewcore", "wal", "client", "daemon"]),
    (
        "storaged",
        &[
            "types",
            "tls",
            "wire",
            "replcore",
            "wal",
            "engine",
            "client",
            "daemon",
            "dispatcher",
            "http-front",
            "redis-front",
        ],
    ),
    ("dispatcher", &["types", "wire", "replcore", "client", "daemon"]),
    ("http-front", &["types", "tls", "client", "daemon", "dispatcher"]),
    ("redis-front", &["types", "tls", "client", "daemon", "dispatcher"]),
    ("bolt", &[]),
    ("store", &["types", "wire", "client"]),
    ("archive", &["types", "tls", "client", "store"]),
    ("etcd-front", &["types", "tls", "client", "store", "daemon", "bolt"]),
    ("restore", &["types", "tls", "wire", "client", "store", "daemon", "archive", "etcd-front"]),
    ("client", &["types", "tls", "wire"]),
    ("ringleader", &["types", "tls", "client"]),
    ("ringleader-python", &["types", "input", "tls", "client"]),
    (
        "dhtctl",
        &[
            "types",
            "tls",
            "wire",
            "client",
            "daemon",
            "dispatcher",
            "viewleader",
            "storaged",
            "store",
            "etcd-front",
            "archive",
            "restore",
        ],
    ),
    ("check", &["types"]),
    (
        "client-sim",
        &["types", "wire", "replcore", "check", "client", "tls", "daemon", "dispatcher", "storaged", "viewleader"],
    ),
    ("sim", &["types", "viewcore", "replcore", "engine", "check"]),
    (
        "service-sim",
        &["types", "viewcore", "client", "store", "tls", "daemon", "archive", "etcd-front", "restore", "check"],
    ),
    ("doubles", &["types", "wal", "engine"]),
    ("faults", &["types", "daemon", "wal", "engine"]),
    (
        "chaos",
        &[
            "types",
            "tls",
            "wal",
            "client",
            "daemon",
            "faults",
            "check",
            "viewleader",
            "storaged",
            "etcd-front",
            "archive",
        ],
    ),
    ("model", &["types", "viewcore", "replcore"]),
    (
        "fuzz",
        &[
            "types",
            "wire",
            "replcore",
            "viewcore",
            "wal",
            "engine",
            "client",
            "daemon",
            "doubles",
            "etcd-front",
            "bolt",
        ],
    ),
    ("catalogue", &[]),
    ("compare", &["types", "client", "tls", "etcd-front"]),
    ("structure", &[]),
    ("e2e", &["types", "tls", "engine", "wire", "client", "dhtctl"]),
];

/// Crates without I/O, clocks and randomness.
const PURE: &[&str] = &["types", "replcore", "viewcore", "check", "bolt"];

/// Libraries that a pure crate must not use, not even indirectly.
const IMPURE: &[&str] = &["tokio", "tonic", "openraft", "sled", "redb", "rand", "getrandom", "rustix", "axum", "mio"];

/// Libraries that change often or have many pitfalls, and the only crate that may use each.
const CONFINED: &[(&str, &str)] = &[
    ("openraft", "viewleader"),
    ("sled", "engine"),
    ("redb", "engine"),
    ("rustls", "tls"),
    ("rcgen", "tls"),
    ("object_store", "archive"),
];

struct Graph {
    /// Direct dependencies by package, without optional, build and dev-dependencies.
    edges: BTreeMap<String, BTreeSet<String>>,
    members: BTreeSet<String>,
}

static GRAPH: LazyLock<Graph> = LazyLock::new(|| {
    let lock: Table = std::fs::read_to_string(root().join("Cargo.lock")).unwrap().parse().unwrap();
    let mut edges: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for package in lock["package"].as_array().unwrap() {
        let used = package.get("dependencies").and_then(Value::as_array).into_iter().flatten();
        // If there are several versions, the name is followed by one.
        let names = used.map(|used| used.as_str().unwrap().split(' ').next().unwrap().to_owned());
        edges.entry(package["name"].as_str().unwrap().to_owned()).or_default().extend(names);
    }
    // The lock file does not tell the different kinds of dependencies apart, but the manifests do.
    let mut members = BTreeSet::new();
    for (_, manifest) in [read_all("crates", "Cargo.toml"), read_all("tests", "Cargo.toml")].concat() {
        let manifest: Table = manifest.parse().unwrap();
        let name = manifest["package"]["name"].as_str().unwrap().to_owned();
        let is_optional = |used: &Value| used.get("optional").and_then(Value::as_bool) == Some(true);
        let used = manifest.get("dependencies").and_then(Value::as_table).into_iter().flatten();
        edges.insert(name.clone(), used.filter(|(_, used)| !is_optional(used)).map(|(name, _)| name.clone()).collect());
        members.insert(name);
    }
    Graph { edges, members }
});

impl Graph {
    fn reached_from(&self, start: &str) -> BTreeSet<&str> {
        let mut reached = BTreeSet::new();
        let mut open = vec![start];
        while let Some(next) = open.pop() {
            for dependency in self.edges.get(next).into_iter().flatten() {
                if reached.insert(dependency.as_str()) {
                    open.push(dependency);
                }
            }
        }
        reached
    }
}

#[test]
fn crates_use_only_what_they_may() {
    let rules: BTreeMap<_, _> = MAY_USE.iter().copied().collect();
    let mut problems = Vec::new();
    for member in &GRAPH.members {
        let Some(allowed) = rules.get(member.as_str()) else {
            problems.push(format!("{member} is not in MAY_USE"));
            continue;
        };
        let used = GRAPH.edges.get(member).into_iter().flatten().filter(|used| GRAPH.members.contains(*used));
        let wrong = used.filter(|used| !allowed.contains(&used.as_str()));
        problems.extend(wrong.map(|used| format!("{member} must not use {used}")));
    }
    assert_none(&problems, "MAY_USE in tests/repository/structure/src/dependencies.rs lists what each crate may use.");
}

#[test]
fn pure_crates_do_no_io() {
    let mut problems = Vec::new();
    for pure in PURE {
        let reached = GRAPH.reached_from(pure);
        let impure = IMPURE.iter().filter(|impure| reached.contains(**impure));
        problems.extend(impure.map(|impure| format!("{pure} depends on {impure}")));
    }
    assert_none(&problems, "These crates must stay free of I/O, clocks and randomness. Pass results in as arguments.");
}

#[test]
fn some_libraries_are_used_by_one_crate_only() {
    let mut problems = Vec::new();
    for (library, owner) in CONFINED {
        let users = GRAPH.edges.iter().filter(|(user, used)| GRAPH.members.contains(*user) && used.contains(*library));
        // `fuzz` compiles the decoders of these crates again.
        let wrong = users.filter(|(user, _)| user != owner && *user != "fuzz");
        problems.extend(wrong.map(|(user, _)| format!("{user} must not use {library}; only {owner} may")));
    }
    assert_none(&problems, "Use the library through the crate that owns it.");
}
