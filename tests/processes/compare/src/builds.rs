//! The two versions of `dhtctl`, which contains the servers, too.
//!
//! The other commit is checked out in a clone below the target directory. It shares that directory, so libraries from
//! outside are compiled once. The clone's own crates have another version number: without it, Cargo would take them for
//! those of the working tree.

use anyhow::{Context, Result, bail, ensure};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

#[derive(Clone)]
pub(crate) struct Build {
    /// What was built, for the reader of the report.
    pub(crate) description: String,
    pub(crate) program: PathBuf,
}

fn workspace() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../.."))
}

/// The commit that shows what the latest change has done.
pub(crate) fn commit_before_changes() -> Result<&'static str> {
    let changes = git(workspace(), &["status", "--porcelain", "--untracked-files=no"])?;
    Ok(if changes.is_empty() { "HEAD~1" } else { "HEAD" })
}

pub(crate) fn build_working_tree(directory: &Path) -> Result<Build> {
    let program = build(workspace(), directory, "new")?;
    Ok(Build { description: "the working tree".to_owned(), program })
}

/// `compare-load`, the clients of other stores.
pub(crate) fn build_load(directory: &Path) -> Result<PathBuf> {
    cargo_build(workspace(), directory, "compare", "compare-load")
}

pub(crate) fn build_commit(name: &str, directory: &Path) -> Result<Build> {
    let commit = git(workspace(), &["rev-parse", "--verify", "--quiet", &format!("{name}^{{commit}}")])
        .with_context(|| format!("there is no commit {name}"))?;
    let clone = directory.join("source");
    let path = clone.to_str().context("the target directory's name is not UTF-8")?;
    if !clone.exists() {
        git(workspace(), &["clone", "--quiet", "--shared", "--no-checkout", ".", path])?;
    }
    git(&clone, &["checkout", "--quiet", "--force", "--detach", &commit])
        .with_context(|| format!("delete {path} and try again"))?;
    let manifest = clone.join("Cargo.toml");
    std::fs::write(&manifest, other_version(&std::fs::read_to_string(&manifest)?)?)?;
    let program = build(&clone, directory, "old")?;
    Ok(Build { description: git(&clone, &["log", "-1", "--format=%h %s"])?, program })
}

fn other_version(manifest: &str) -> Result<String> {
    let (before, after) =
        manifest.split_once("[workspace.package]").context("Cargo.toml has no [workspace.package]")?;
    let changed = after.replacen("version = \"", "version = \"9", 1);
    ensure!(changed != after, "Cargo.toml has no version under [workspace.package]");
    Ok(format!("{before}[workspace.package]{changed}"))
}

/// Builds `dhtctl`, and copies it to `name`, because the next build replaces the original.
fn build(source: &Path, directory: &Path, name: &str) -> Result<PathBuf> {
    let original = cargo_build(source, directory, "dhtctl", "dhtctl")?;
    let copy = directory.join(name);
    std::fs::copy(original, &copy).context("can't copy dhtctl")?;
    Ok(copy)
}

/// Packages are built one by one: together, some libraries would get other features than in a user's build.
fn cargo_build(source: &Path, directory: &Path, package: &str, program: &str) -> Result<PathBuf> {
    let target = directory.parent().context("the directory is in target")?;
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    // `cargo run` has set these for this program. The build script of ring watches them, so everything would be compiled again.
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")) {
            command.env_remove(name);
        }
    }
    let status = command
        .args(["build", "--release", "-p", package, "--bin", program, "--target-dir"])
        .arg(target)
        .current_dir(source)
        .status()
        .context("can't run cargo")?;
    ensure!(status.success(), "{} does not compile", source.display());
    Ok(target.join("release").join(program))
}

fn git(directory: &Path, arguments: &[&str]) -> Result<String> {
    let output =
        Command::new("git").args(arguments).current_dir(directory).stdin(Stdio::null()).output().context("git")?;
    if !output.status.success() {
        bail!("git {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Guards against a comparison of the working tree with itself: Cargo would take the clone's crates for the same.
    #[test]
    fn the_clone_has_another_version() {
        let manifest = std::fs::read_to_string(workspace().join("Cargo.toml")).unwrap();
        let changed = other_version(&manifest).unwrap();
        let differences: Vec<_> = manifest.lines().zip(changed.lines()).filter(|(old, new)| old != new).collect();
        assert_eq!(differences.len(), 1, "{differences:?}");
        assert!(differences[0].1.starts_with("version = \"9"), "{differences:?}");
    }
}
