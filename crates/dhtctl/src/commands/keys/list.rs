//! `list`: the keys of a range as they were at one instant.

use super::prefix_flags::PrefixFlags;
use super::{cursor_file, scan};
use crate::connection::client_errors::to_failure;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::Lines;
use clap::Args;
use client::ListOptions;
use daemon::{Exit, Failure};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

#[derive(Clone, Debug, Args)]
#[command(
    mut_group("any_prefix", |group| group.required(true)),
    after_help = "Prints one line per key, as dhtctl scan does. The result is a snapshot: it never shows half of a \
                  transaction.\n\n\
                  A list has at most 10,000 keys and 8 MiB. It needs a moment in which none of its keys changes, and fails \
                  if there is none until the timeout. A short list of one hash tag, such as {jobs}/, succeeds however \
                  busy its keys are. dhtctl scan reads any number of keys, but is no snapshot."
)]
pub(crate) struct ListFlags {
    #[command(flatten)]
    prefix: PrefixFlags,
    /// List only keys that are greater than this whole key.
    #[arg(long, value_name = "KEY")]
    after: Option<OsString>,
    /// List only keys that are less than this whole key.
    #[arg(long, value_name = "KEY")]
    before: Option<OsString>,
    /// Stop after this many keys.
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
    /// Begin with the greatest key.
    #[arg(long)]
    descending: bool,
    /// Leave out the values.
    #[arg(long)]
    keys_only: bool,
    /// Save the list's position in this file. `dhtctl watch --prefix PREFIX --cursor FILE` prints every change after it.
    #[arg(long, value_name = "FILE")]
    cursor: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub(crate) async fn run(globals: &GlobalFlags, flags: ListFlags) -> Result<Exit, Failure> {
    let ListFlags { prefix, after, before, limit, descending, keys_only, cursor, cluster } = flags;
    let mut options = ListOptions::prefix(prefix.into_vec()).after(after.unwrap_or_default().into_vec());
    // An empty bound is none, so a script needs no special case for its first page.
    if let Some(before) = before.filter(|key| !key.is_empty()) {
        options = options.before(before.into_vec());
    }
    if let Some(limit) = limit {
        options = options.limit(limit);
    }
    if descending {
        options = options.descending();
    }
    if keys_only {
        options = options.keys_only();
    }
    let listing = globals.connect_for_keys(&cluster).await?.list(options).await.map_err(to_failure)?;
    let mut lines = Lines::new();
    for item in &listing.items {
        if !lines.line(&scan::line(globals.output, item, keys_only))? {
            break;
        }
    }
    lines.flush()?;
    if let Some(path) = cursor {
        cursor_file::write(&path, &listing.cursor)?;
    }
    Ok(Exit::Done)
}
