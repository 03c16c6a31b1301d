//! `count` and `delr --prefix`: all keys that begin alike.

use super::loose_flag::{self, LooseFlag};
use super::prefix_flags::PrefixFlags;
use crate::connection::client_errors::to_failure;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, counted};
use crate::terminal::question;
use bytes::Bytes;
use clap::Args;
use client::ScanOptions;
use daemon::{Exit, Failure};
use serde_json::json;

/// Keys that a dry run names.
const NAMED_MAX: u64 = 10;

#[derive(Clone, Debug, Args)]
pub(crate) struct CountFlags {
    #[command(flatten)]
    prefix: PrefixFlags,
    #[command(flatten)]
    loose: LooseFlag,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub(crate) async fn count(globals: &GlobalFlags, flags: CountFlags) -> Result<Exit, Failure> {
    let client = flags.loose.apply(globals.connect_for_keys(&flags.cluster).await?);
    let count = client.count(flags.prefix.into_vec()).await.map_err(loose_flag::failure)?;
    output::print(globals.output, || count.to_string(), || json!({ "count": count }), || vec![count.to_string()])
}

pub(super) async fn delete(
    globals: &GlobalFlags,
    cluster: &ClusterFlags,
    prefix: Bytes,
    dry_run: bool,
) -> Result<Exit, Failure> {
    let client = globals.connect_for_keys(cluster).await?.loose();
    let count = if dry_run { client.count(prefix.clone()).await } else { client.delete_prefix(prefix.clone()).await };
    let count = count.map_err(to_failure)?;
    if count == 0 && prefix.ends_with(b"*") {
        output::note("warning: a prefix is no pattern; leave out the *");
    }
    let mut text = format!("{} {}", if dry_run { "would delete" } else { "deleted" }, counted(count as usize, "key"));
    if dry_run {
        let mut first =
            client.scan(ScanOptions { prefix, limit: Some(NAMED_MAX), keys_only: true, ..Default::default() });
        while let Some(item) = first.next().await.map_err(to_failure)? {
            text += &format!("\n  {}", output::text_bytes(&item.key));
        }
        text += if count > NAMED_MAX { "\n  …" } else { "" };
    }
    output::print(globals.output, || text, || json!({ "count": count, "dry_run": dry_run }), || vec![count.to_string()])
}

/// Asks at a terminal. A script is not asked.
pub(super) async fn confirm_deleting_all(globals: &GlobalFlags, cluster: &ClusterFlags) -> Result<(), Failure> {
    if !question::is_attended() {
        return Ok(());
    }
    let count = globals.connect_for_keys(cluster).await?.loose().count(Bytes::new()).await.map_err(to_failure)?;
    let (keys, leaders) = (counted(count as usize, "key"), globals.addresses(cluster)?.join(","));
    question::confirm(&format!("The cluster at {leaders} has {keys}.\n"), "delete all keys", "deleted")
}
