//! The flags that settle what an import would otherwise refuse.

use clap::{Args, ValueEnum};

#[derive(Clone, Copy, Debug, Default, Args)]
pub(super) struct Choices {
    /// If a key comes with different values, take the last one.
    #[arg(long, conflicts_with = "from")]
    pub(super) last_wins: bool,
    /// What to do with a row of a table that looks like totals.
    #[arg(long, value_name = "WHAT", conflicts_with = "from")]
    pub(super) totals: Option<Totals>,
    /// What to do with spaces around the keys and values of a table.
    #[arg(long, value_name = "WHAT", conflicts_with = "from")]
    pub(super) spaces: Option<Spaces>,
    /// Whose the entries in JSON are, if their fields don't tell. Those of etcd and Consul are decoded from base64.
    #[arg(long, value_name = "WHOSE", conflicts_with = "from")]
    pub(super) entries: Option<Origin>,
    /// Accept a table, or an answer of etcd, in which all values are empty.
    #[arg(long, conflicts_with = "from")]
    pub(super) empty_values: bool,
    /// Import what is there, although data stays behind, such as the lists of a Redis.
    #[arg(long)]
    pub(super) allow_incomplete: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Totals {
    Skip,
    Keep,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Spaces {
    Trim,
    Keep,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Origin {
    Plain,
    Etcd,
    Consul,
}
