//! The files that file systems, desktops and NAS boxes leave in any directory. A backup ignores them.

const NAMES: &[&str] = &[
    "lost+found",
    "$RECYCLE.BIN",
    "System Volume Information",
    "Thumbs.db",
    "desktop.ini",
    "Icon\r",
    "Network Trash Folder",
    "Temporary Items",
    "#recycle",
    "#snapshot",
    "@eaDir",
    "@Recycle",
    "@Recently-Snapshot",
    ".directory",
    ".fseventsd",
    ".keep",
    ".snap",
    ".snapshot",
    ".snapshots",
    ".stfolder",
    ".TemporaryItems",
    ".zfs",
];
const BEGINNINGS: &[&str] =
    &["._", ".@", ".Apple", ".DocumentRevisions", ".DS_Store", ".fuse_hidden", ".nfs", ".Spotlight", ".Trash"];
/// Hadoop's marker of a folder in a bucket.
const FOLDER_MARKER: &str = "_$folder$";

/// Whether a backup may ignore the file or object with this name.
pub fn is_clutter(name: &str) -> bool {
    NAMES.iter().any(|known| known.eq_ignore_ascii_case(name))
        || BEGINNINGS.iter().any(|beginning| name.starts_with(beginning))
        || name.ends_with(FOLDER_MARKER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_home_directory_is_no_clutter() {
        assert!(
            ["lost+found", "._20260301T140200.000Z-1.pack", ".Trash-1000", "thumbs.db"].into_iter().all(is_clutter)
        );
        assert!(![".ssh", ".git", ".reserve", "photos", "0.jsonl"].into_iter().any(is_clutter));
    }
}
