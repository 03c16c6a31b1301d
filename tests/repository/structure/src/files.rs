//! Finding and reading the repository's files.

use std::path::{Path, PathBuf};

/// The top of the repository.
pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..")
}

/// All files below `directory` whose names end in `extension`, with their text: sorted, and named as seen from the top.
pub(crate) fn read_all(directory: &str, extension: &str) -> Vec<(String, String)> {
    let mut files = Vec::new();
    let mut directories = vec![directory.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(root().join(&directory)).unwrap() {
            let entry = entry.unwrap();
            let name = entry.file_name().into_string().unwrap();
            let path = if directory.is_empty() { name.clone() } else { format!("{directory}/{name}") };
            if entry.file_type().unwrap().is_dir() {
                if name != "target" && !name.starts_with('.') {
                    directories.push(path);
                }
            } else if name.ends_with(extension) {
                files.push((path.clone(), std::fs::read_to_string(root().join(&path)).unwrap()));
            }
        }
    }
    files.sort();
    files
}

/// Fails with a list of problems, if there are any.
#[track_caller]
pub(crate) fn assert_none(problems: &[String], help: &str) {
    assert!(problems.is_empty(), "\n{}\n\n{help}", problems.join("\n"));
}
