//! What each top-level folder of a crate may import. Unit tests may import anything.

use crate::files::assert_none;
use crate::imports::{CRATES, Crate, top_level};
use std::collections::BTreeSet;

/// One entry of a crate's `src/`. Folders end in `/`, and files in `.rs`.
struct Layer {
    entry: &'static str,
    /// What it may import from the rest of its crate: entries such as `store/`, or parts of them such as `store/disk.rs`.
    may_import: &'static [&'static str],
    /// Names that must not occur in any of its paths, such as `v1`, `tonic` or `tokio::net`.
    never: &'static [&'static str],
}

/// A crate that is listed here needs a row for each entry of its `src/`, except for `lib.rs`. Lower layers come first.
#[rustfmt::skip]
const LAYERS: &[(&str, &[Layer])] = &[
    ("crates/client", &[
        Layer { entry: "error.rs", may_import: &[], never: &[] },
        Layer { entry: "transport/", may_import: &["error.rs"], never: &[] },
        Layer { entry: "keys/", may_import: &["error.rs", "transport/"], never: &[] },
        Layer { entry: "coordination/", may_import: &["error.rs", "transport/"], never: &[] },
        Layer { entry: "under_locks.rs", may_import: &["keys/", "coordination/"], never: &[] },
        Layer { entry: "admin/", may_import: &["error.rs", "transport/", "keys/"], never: &[] },
        Layer { entry: "json/", may_import: &["error.rs", "keys/"], never: &["v1", "tonic"] },
    ]),
    ("crates/daemon", &[
        Layer { entry: "plain_text.rs", may_import: &[], never: &[] },
        Layer { entry: "exit.rs", may_import: &["plain_text.rs"], never: &[] },
        Layer { entry: "error.rs", may_import: &["exit.rs"], never: &[] },
        Layer { entry: "observation/", may_import: &["error.rs", "plain_text.rs"], never: &["v1"] },
        Layer { entry: "process/", may_import: &["error.rs", "exit.rs", "plain_text.rs", "observation/"], never: &["tonic", "axum"] },
        Layer { entry: "network/", may_import: &["error.rs", "observation/", "process/"], never: &[] },
        Layer { entry: "security/", may_import: &["error.rs", "exit.rs", "observation/", "process/", "network/"], never: &[] },
    ]),
    ("crates/storaged", &[
        Layer { entry: "basics/", may_import: &[], never: &["v1", "tonic"] },
        Layer { entry: "watches/", may_import: &[], never: &[] },
        Layer { entry: "messaging/", may_import: &["basics/", "watches/"], never: &["tonic"] },
        Layer { entry: "store/", may_import: &["basics/", "messaging/"], never: &["tonic"] },
        Layer { entry: "control/", may_import: &["basics/", "messaging/", "store/"], never: &[] },
        Layer { entry: "peers/", may_import: &["basics/", "messaging/", "store/"], never: &[] },
        Layer { entry: "shard/", may_import: &["basics/", "watches/", "messaging/", "store/"], never: &["v1", "tonic", "tokio::net"] },
        Layer { entry: "routing/", may_import: &["basics/", "messaging/", "store/", "control/", "peers/"], never: &[] },
        Layer { entry: "grpc/", may_import: &["basics/", "watches/", "messaging/", "store/", "peers/", "routing/"], never: &[] },
        Layer { entry: "stopped/", may_import: &["basics/", "store/", "control/"], never: &["v1", "tonic"] },
        Layer { entry: "process/", may_import: &["basics/", "messaging/", "store/", "control/", "peers/", "shard/", "routing/", "grpc/"], never: &[] },
    ]),
    ("crates/etcd-front", &[
        Layer { entry: "api.rs", may_import: &[], never: &[] },
        Layer { entry: "refusal.rs", may_import: &[], never: &[] },
        Layer { entry: "blocking.rs", may_import: &[], never: &[] },
        Layer { entry: "machine/", may_import: &["api.rs", "refusal.rs"], never: &["tokio", "tonic", "client", "store", "getrandom", "std::time"] },
        Layer { entry: "storage/", may_import: &["blocking.rs", "machine/"], never: &["tonic", "hyper"] },
        Layer { entry: "namespace/", may_import: &["refusal.rs", "blocking.rs", "machine/", "storage/"], never: &["tonic", "hyper"] },
        Layer { entry: "server/", may_import: &["api.rs", "refusal.rs", "blocking.rs", "machine/", "storage/", "namespace/"], never: &[] },
        Layer { entry: "copy.rs", may_import: &["api.rs", "machine/", "storage/"], never: &[] },
    ]),
    ("crates/dhtctl", &[
        Layer { entry: "parsers.rs", may_import: &[], never: &["v1", "tonic"] },
        Layer { entry: "terminal/", may_import: &[], never: &["v1", "tonic"] },
        Layer { entry: "job/", may_import: &["terminal/"], never: &["v1", "tonic"] },
        Layer { entry: "connection/", may_import: &["parsers.rs", "terminal/"], never: &["v1", "tonic"] },
        Layer { entry: "shell/", may_import: &["parsers.rs", "terminal/", "connection/"], never: &["v1", "tonic"] },
        Layer { entry: "commands/", may_import: &["parsers.rs", "terminal/", "job/", "connection/"], never: &["tonic"] },
        Layer { entry: "cli.rs", may_import: &["terminal/", "connection/", "commands/"], never: &["v1", "tonic"] },
    ]),
];

fn violations(package: &Crate, layers: &[Layer]) -> Vec<String> {
    let layer_of = |file: &str| layers.iter().find(|layer| layer.entry == top_level(file));
    let mut problems = BTreeSet::new();
    for layer in layers.iter().filter(|layer| !package.files().any(|(file, _)| top_level(file) == layer.entry)) {
        problems.insert(format!("{} has a row, but does not exist", layer.entry));
    }
    for (file, source) in package.files().filter(|(file, _)| *file != "lib.rs") {
        let Some(layer) = layer_of(file) else {
            problems.insert(format!("{} has no row", top_level(file)));
            continue;
        };
        // A name that stands alone in the code may be a variable.
        let paths = source.uses.iter().filter(|path| path.len() > 1).chain(source.names.values()).chain(&source.globs);
        for path in paths.map(|path| format!("::{}::", path.join("::"))) {
            let forbidden = layer.never.iter().filter(|name| path.contains(&format!("::{}::", name.trim_matches(':'))));
            problems.extend(forbidden.map(|name| format!("{file} must not name {name}")));
        }
    }
    for import in package.imports() {
        if let Some(layer) = layer_of(import.from)
            && !layer.may_import.iter().chain([&layer.entry]).any(|allowed| import.to.starts_with(allowed))
        {
            problems.insert(format!("{} must not use {} of {}", import.from, import.name, import.to));
        }
    }
    problems.into_iter().collect()
}

#[test]
fn folders_import_only_what_they_may() {
    let mut problems = Vec::new();
    for (directory, layers) in LAYERS {
        problems.extend(violations(&CRATES[*directory], layers).iter().map(|line| format!("{directory}/src: {line}")));
    }
    assert_none(&problems, "LAYERS in tests/repository/structure/src/layers.rs lists what each folder may import.");
}

#[test]
fn each_kind_of_violation_is_reported() {
    let package = Crate::read(&[
        ("lib.rs", "pub use high::High;"),
        ("high/mod.rs", "use crate::low::Low; use wire::v1;"),
        ("low/mod.rs", "use crate::High; use wire::{Connector, v1}; #[cfg(test)] mod tests;"),
        ("low/tests.rs", "use crate::High; use tonic::Status;"),
        ("loose.rs", ""),
    ]);
    let layers = [
        Layer { entry: "low/", may_import: &[], never: &["v1", "tonic"] },
        Layer { entry: "high/", may_import: &["low/"], never: &[] },
        Layer { entry: "gone/", may_import: &[], never: &[] },
    ];
    let expected = [
        "gone/ has a row, but does not exist",
        "loose.rs has no row",
        "low/mod.rs must not name v1",
        "low/mod.rs must not use High of high/mod.rs",
    ];
    assert_eq!(violations(&package, &layers), expected);
}
