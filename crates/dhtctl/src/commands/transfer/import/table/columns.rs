//! Which columns of a table hold the keys and the values.

use super::rows::Row;
use clap::Args;

#[derive(Clone, Debug, Default, Args)]
pub(in super::super) struct Columns {
    /// The column of a table that has the keys, if it isn't called key or name.
    #[arg(long, value_name = "NAME", value_parser = column, conflicts_with_all = ["no_header", "from", "dotenv"])]
    pub(in super::super) key_column: Option<String>,
    /// The column of a table that has the values, if it isn't called value.
    #[arg(long, value_name = "NAME", value_parser = column, conflicts_with_all = ["no_header", "from", "dotenv"])]
    pub(in super::super) value_column: Option<String>,
}

fn column(name: &str) -> Result<String, &'static str> {
    Some(word(name.as_bytes()))
        .filter(|word| !word.is_empty())
        .ok_or("the name has no letter or digit; rename the column")
}

/// The form in which names are compared: `TTL (ms)` becomes `ttl_ms`.
pub(super) fn word(cell: &[u8]) -> String {
    let cell = String::from_utf8_lossy(cell).to_lowercase();
    cell.split(|c: char| !c.is_alphanumeric()).filter(|word| !word.is_empty()).collect::<Vec<_>>().join("_")
}

impl Columns {
    pub(in super::super) fn are_named(&self) -> bool {
        self.key_column.is_some() || self.value_column.is_some()
    }

    pub(super) fn key(&self) -> &str {
        self.key_column.as_deref().unwrap_or("key")
    }

    pub(super) fn value(&self) -> &str {
        self.value_column.as_deref().unwrap_or("value")
    }

    /// The names of the columns, if this row is the header. If no column is called `key`, then `name` stands for it.
    pub(super) fn names(&self, row: &Row) -> Vec<String> {
        let mut names: Vec<String> = row.cells.iter().map(word).collect();
        if self.key_column.is_none()
            && self.value() != "name"
            && !names.iter().any(|name| name == "key")
            && let Some(name) = names.iter_mut().find(|name| *name == "name")
        {
            "key".clone_into(name);
        }
        names
    }

    /// The error for a table without these columns. It quotes the row that is most like a header.
    pub(super) fn not_found<'a>(&self, rows: impl Iterator<Item = &'a Row>) -> String {
        let likeness = |row: &&Row| {
            let names = self.names(row);
            let has_one = names.iter().any(|name| name == self.key() || name == self.value());
            let words = names.iter().filter(|name| name.contains(char::is_alphabetic)).count();
            (has_one && words > 1, words, std::cmp::Reverse(row.line))
        };
        let header = rows.max_by_key(likeness).map(|row| format!("; line {} has `{:.120}`", row.line, row.text()));
        format!(
            "no row names both columns `{}` and `{}`{}; choose them with --key-column and --value-column",
            self.key(),
            self.value(),
            header.unwrap_or_default()
        )
    }
}
