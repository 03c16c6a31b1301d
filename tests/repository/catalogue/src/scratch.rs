//! The copy of the workspace in which every bug is a run-time switch.
//!
//! It stays in `target/catalogue`, and only files that changed are written, so the next build compiles little. The copy
//! shares the target directory with the workspace. Therefore libraries from outside are not compiled again. The copy's
//! own crates have another version number: without it, Cargo would take them for the originals.

use crate::Catalogue;
use crate::switches::{add_switches, broken_function};
use anyhow::{Context, Result, anyhow, ensure};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// What a build needs, relative to the workspace.
const COPIED: &[&str] = &["Cargo.toml", "Cargo.lock", ".cargo", "crates", "proto", "tests"];

/// Brings the copy up to date.
///
/// # Errors
/// If a file cannot be read or written, or a bug's change does not fit the code.
pub fn update(catalogue: &Catalogue, workspace: &Path, copy: &Path) -> Result<()> {
    let mut files = BTreeSet::new();
    for name in COPIED {
        find_files(&workspace.join(name), Path::new(name), &mut files)?;
    }
    let mut old_files = BTreeSet::new();
    find_files(copy, Path::new(""), &mut old_files)?;
    for file in old_files.difference(&files) {
        std::fs::remove_file(copy.join(file))?;
        // Cargo would take the empty folder of a crate that was renamed for a member of the workspace.
        for folder in file.ancestors().skip(1).filter(|folder| !folder.as_os_str().is_empty()) {
            let _not_empty = std::fs::remove_dir(copy.join(folder));
        }
    }
    let switches = catalogue.switches();
    let crates: BTreeSet<PathBuf> =
        switches.keys().map(|file| Path::new(file).iter().take(2).collect::<PathBuf>().join("src/lib.rs")).collect();
    for file in &files {
        let path = workspace.join(file);
        let mut bytes = std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        if let Some(switches) = file.to_str().and_then(|file| switches.get(file)) {
            let source = String::from_utf8(bytes)?;
            bytes = add_switches(&source, switches).map_err(|problems| anyhow!(problems.join("\n")))?.into_bytes();
        }
        if crates.contains(file) {
            let names = catalogue.bugs.iter().map(|bug| bug.name.as_str());
            bytes.extend(broken_function(names).into_bytes());
        }
        if file == Path::new("Cargo.toml") {
            bytes = other_version(&String::from_utf8(bytes)?)?.into_bytes();
        }
        write_if_changed(&copy.join(file), &bytes)?;
    }
    Ok(())
}

/// Adds all files below `path` to `files`. `name` is what `path` is called there.
///
/// # Errors
/// If a directory cannot be read.
pub fn find_files(path: &Path, name: &Path, files: &mut BTreeSet<PathBuf>) -> Result<()> {
    if path.is_dir() {
        for entry in std::fs::read_dir(path)? {
            let entry = entry?;
            find_files(&entry.path(), &name.join(entry.file_name()), files)?;
        }
    } else if path.exists() {
        files.insert(name.to_owned());
    }
    Ok(())
}

fn other_version(manifest: &str) -> Result<String> {
    let (before, after) =
        manifest.split_once("[workspace.package]").context("Cargo.toml has no [workspace.package]")?;
    let changed = after.replacen("version = \"", "version = \"9", 1);
    ensure!(changed != after, "Cargo.toml has no version under [workspace.package]");
    Ok(format!("{before}[workspace.package]{changed}"))
}

fn write_if_changed(path: &Path, bytes: &[u8]) -> Result<()> {
    if std::fs::read(path).is_ok_and(|old| old == bytes) {
        return Ok(());
    }
    let directory = path.parent().context("a file is in a directory")?;
    std::fs::create_dir_all(directory)?;
    std::fs::write(path, bytes).with_context(|| format!("cannot write {}", path.display()))
}
