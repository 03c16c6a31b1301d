//! Where this program keeps files of its user.

use std::path::PathBuf;

/// The directory named by a variable such as `XDG_CACHE_HOME`, or else this one in the home directory.
pub(crate) fn user_directory(variable: &str, in_home: &str) -> Option<PathBuf> {
    let directory = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let parent = directory(variable).or_else(|| Some(directory("HOME")?.join(in_home)))?;
    Some(parent.join("ringleader"))
}
