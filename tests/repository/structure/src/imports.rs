//! Which file of a crate imports which.
//!
//! A file imports another one if it names something that the other defines, in a `use` or in its code. Parents and
//! children count like all other files. A name that a module only passes on counts as imported from the file that defines
//! it, so `mod` and `pub use` alone import nothing. Unit tests are left out.
//!
//! Method calls are not followed, because that takes a compiler.

use crate::files::read_all;
use crate::source::{Path, Source};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

/// All crates of the workspace, by their directory: `crates/daemon`.
pub(crate) static CRATES: LazyLock<BTreeMap<String, Crate>> = LazyLock::new(|| {
    let files = [read_all("crates", ".rs"), read_all("tests", ".rs")].concat();
    let mut crates: BTreeMap<&str, Vec<(&str, &str)>> = BTreeMap::new();
    for (file, text) in &files {
        if let Some((directory, file)) = file.split_once("/src/") {
            crates.entry(directory).or_default().push((file, text));
        }
    }
    crates.into_iter().map(|(directory, files)| (directory.to_owned(), Crate::read(&files))).collect()
});

/// How many `use` items may lead to a definition. The limit ends the search when modules import `*` from each other.
const STEPS_MAX: usize = 8;

/// One file uses a name that another file defines. Files are named as seen from `src/`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Import<'a> {
    pub(crate) from: &'a str,
    pub(crate) to: &'a str,
    pub(crate) name: &'a str,
}

/// The source files of a crate, by module.
pub(crate) struct Crate {
    modules: BTreeMap<Path, (String, Source)>,
}

/// The entry of `src/` that holds a file: `shard/` for `shard/waiting/mod.rs`, and `lib.rs` for `lib.rs`.
pub(crate) fn top_level(file: &str) -> &str {
    file.split_inclusive('/').next().unwrap_or(file)
}

impl Crate {
    /// Takes the name of each file as seen from `src/`, and its text.
    pub(crate) fn read(files: &[(&str, &str)]) -> Crate {
        let has_library = files.iter().any(|(file, _)| *file == "lib.rs");
        let mut modules = BTreeMap::new();
        // A program beside a library is a crate of its own, which nothing can import.
        for (file, text) in files.iter().filter(|(file, _)| !file.starts_with("bin/")) {
            let module: Path = match file.trim_end_matches(".rs").trim_end_matches("/mod") {
                "main" if has_library => continue,
                "lib" | "main" => Path::new(),
                name => name.split('/').map(str::to_owned).collect(),
            };
            modules.insert(module, ((*file).to_owned(), Source::read(text)));
        }
        let tests: Vec<Path> = modules
            .iter()
            .flat_map(|(module, (_, source))| source.test_modules.iter().map(|name| child(module, name)))
            .collect();
        modules.retain(|module, _| !tests.iter().any(|test| module.starts_with(test)));
        Crate { modules }
    }

    /// Each file, with what it says.
    pub(crate) fn files(&self) -> impl Iterator<Item = (&str, &Source)> {
        self.modules.values().map(|(file, source)| (file.as_str(), source))
    }

    pub(crate) fn imports(&self) -> BTreeSet<Import<'_>> {
        let mut imports = BTreeSet::new();
        for (module, (from, source)) in &self.modules {
            for (path, name) in source.uses.iter().filter_map(|path| Some((path, path.last()?))) {
                let others = self.definers(module, path, false, 0).into_iter().filter(|to| to != from);
                imports.extend(others.map(|to| Import { from, to, name }));
            }
        }
        imports
    }

    /// The files that may define `path`, as seen from `module`. There are none for a module or for another crate's item.
    /// `is_inside` says that the path has led into `module`, so that it can't name another crate.
    fn definers(&self, module: &[String], path: &[String], is_inside: bool, steps: usize) -> Vec<&str> {
        let (Some((file, source)), Some((name, rest))) = (self.modules.get(module), path.split_first()) else {
            return Vec::new();
        };
        let (below, imported) = (child(module, name), source.names.get(name));
        match (name.as_str(), imported) {
            _ if steps > STEPS_MAX => Vec::new(),
            ("crate", _) => self.definers(&[], rest, true, steps),
            ("self", _) => self.definers(module, rest, true, steps),
            ("super", _) => self.definers(&module[..module.len().saturating_sub(1)], rest, true, steps),
            // A function may have the name of its module.
            _ if self.modules.contains_key(&below) && (imported.is_none() || !rest.is_empty()) => {
                self.definers(&below, rest, true, steps)
            }
            (_, Some(origin)) => self.definers(module, &[origin, rest].concat(), false, steps + 1),
            // Its file belongs to another crate, and is included with `#[path]`.
            _ if source.submodules.contains(name) => Vec::new(),
            (_, None) => {
                let in_globs = source.globs.iter().map(|glob| [glob, path].concat());
                let in_globs = in_globs.flat_map(|path| self.definers(module, &path, false, steps + 1));
                in_globs.chain(is_inside.then_some(file.as_str())).collect()
            }
        }
    }
}

fn child(module: &[String], name: &str) -> Path {
    [module, &[name.to_owned()]].concat()
}
