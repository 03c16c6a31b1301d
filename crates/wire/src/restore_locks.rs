//! P70 (one restore at a time): the names of the locks with which restores claim their keys.
//!
//! Each restore has a lock of its own, `_restore/NUMBER/PREFIX`. The viewleaders read the prefix from the name, because a user who
//! may write those keys needs no other permission for the lock.

use types::limits::LOCK_NAME_BYTES_MAX;

const ROOT: &str = "_restore/";

/// The name of a lock for the keys with `prefix`. `number` must be unique.
///
/// A prefix is cut where it is too long for a name, or has a control character. The lock then covers more keys.
pub fn name(number: u64, prefix: &str) -> String {
    let mut name = format!("{ROOT}{number}/");
    for character in prefix.chars() {
        if character.is_control() || name.len() + character.len_utf8() > LOCK_NAME_BYTES_MAX {
            break;
        }
        name.push(character);
    }
    name
}

/// The prefix that a lock covers. `None` if it is not the lock of a restore.
pub fn prefix_of(name: &str) -> Option<&str> {
    let (number, prefix) = name.strip_prefix(ROOT)?.split_once('/')?;
    number.parse::<u64>().is_ok().then_some(prefix)
}

/// Whether both are locks of restores, and some key is covered by both.
pub fn overlap(one: &str, other: &str) -> bool {
    prefix_of(one).zip(prefix_of(other)).is_some_and(|(one, other)| one.starts_with(other) || other.starts_with(one))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locks_overlap_if_one_prefix_begins_with_the_other() {
        let overlaps = |one, other| overlap(&name(1, one), &name(2, other));
        assert!(overlaps("a/", "a/") && overlaps("a/", "a/b/") && overlaps("a/b/", "a/") && overlaps("", "a/"));
        assert!(!overlaps("a/", "b/") && !overlaps("a/b/", "a/c/"));
        assert!(!overlap(&name(1, ""), "jobs") && !overlap(&name(1, ""), "_restore/mine/"));
    }

    /// Guards against a name that the viewleaders refuse.
    #[test]
    fn any_prefix_has_a_lock_that_covers_it() {
        assert_eq!(prefix_of(&name(1, "a/\n/b")), Some("a/"));
        let long = "ä".repeat(500);
        let name = name(u64::MAX, &long);
        assert!(name.len() <= LOCK_NAME_BYTES_MAX && long.starts_with(prefix_of(&name).unwrap()));
    }
}
