//! `ttl`: shows or changes how long a key lives.

use crate::connection::client_errors::to_failure;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output;
use bytes::Bytes;
use clap::Args;
use client::Ttl;
use daemon::{Exit, Failure};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

#[derive(Clone, Debug, Args)]
#[command(after_help = "--output raw prints the milliseconds that are left, or nothing if the key has no TTL.")]
pub(crate) struct TtlFlags {
    /// The key, 1 to 1024 bytes.
    key: OsString,
    /// Delete the key after this time from now.
    #[arg(value_parser = daemon::settings::duration)]
    time: Option<Duration>,
    /// Remove the TTL or lease, so that the key lives forever.
    #[arg(long, conflicts_with = "time")]
    remove: bool,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub(crate) async fn run(globals: &GlobalFlags, flags: TtlFlags) -> Result<Exit, Failure> {
    let TtlFlags { key, time, remove, cluster } = flags;
    let (client, key) = (globals.connect_for_keys(&cluster).await?, Bytes::from(key.into_vec()));
    let name = output::text_bytes(&key);
    let ttl = match remove || time.is_some() {
        true => client.set_ttl(key, time).await.map(|exists| exists.then(|| time.map_or(Ttl::Forever, Ttl::Left))),
        false => client.ttl(key).await,
    };
    let ttl = ttl.map_err(to_failure)?.ok_or_else(|| Failure::new(Exit::NotFound, format!("not found: {name}")))?;
    let (text, raw) = match ttl {
        Ttl::Forever => (format!("{name} has no TTL"), Vec::new()),
        Ttl::Left(left) => {
            (format!("{name} expires in {}", output::duration(left)), vec![left.as_millis().to_string()])
        }
        Ttl::Lease(lease) => (format!("{name} lives as long as the lease {lease}"), Vec::new()),
    };
    output::print(globals.output, || text, || client::json::ttl(ttl), || raw)
}
