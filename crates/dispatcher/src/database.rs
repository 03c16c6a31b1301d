//! Redis's numbered databases. Database 0 has the keys as they are, and each other one has a prefix.

use bytes::Bytes;

/// A database's number.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Database(u8);

impl Database {
    pub const COUNT: usize = 16;
    /// Followed by the number and a slash. It has no braces, so hash tags work in every database.
    pub const RESERVED_PREFIX: &'static str = "__redis_db__/";

    /// `None` if there is no such database.
    pub fn new(number: i64) -> Option<Database> {
        Database::all().nth(usize::try_from(number).ok()?)
    }

    pub fn all() -> impl Iterator<Item = Database> {
        (0..Database::COUNT as u8).map(Database)
    }

    pub fn number(self) -> usize {
        self.0.into()
    }

    /// The key under which a name of this database is stored.
    pub fn key(self, name: Bytes) -> Bytes {
        match self.0 {
            0 => name,
            number => [format!("{}{number}/", Database::RESERVED_PREFIX).as_bytes(), &name].concat().into(),
        }
    }

    /// The opposite of [`Database::key`].
    pub fn split(key: &[u8]) -> (Database, &[u8]) {
        match key.strip_prefix(Database::RESERVED_PREFIX.as_bytes()) {
            Some([digit @ b'1'..=b'9', b'/', name @ ..]) => (Database(digit - b'0'), name),
            Some([b'1', digit @ b'0'..=b'5', b'/', name @ ..]) => (Database(digit - b'0' + 10), name),
            _ => (Database(0), key),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_is_in_one_database() {
        for database in Database::all() {
            assert_eq!(Database::split(&database.key("5/name".into())), (database, &b"5/name"[..]));
        }
        for key in ["__redis_db__/0/a", "__redis_db__/16/a", "__redis_db__/01/a", "__redis_db__/1"] {
            assert_eq!(Database::split(key.as_bytes()), (Database(0), key.as_bytes()));
        }
    }
}
