//! `incr`: adds to a number.

use crate::connection::client_errors::{error_json, to_failure};
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, Format};
use bytes::Bytes;
use clap::Args;
use daemon::{Exit, Failure};
use serde_json::json;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

#[derive(Clone, Debug, Args)]
pub(crate) struct IncrFlags {
    /// The key, 1 to 1024 bytes. If it does not exist, it counts as 0.
    key: OsString,
    /// How much to add. May be negative.
    #[arg(default_value_t = 1, allow_negative_numbers = true)]
    by: i64,
    #[command(flatten)]
    cluster: ClusterFlags,
}

/// Prints the sum.
pub(crate) async fn run(globals: &GlobalFlags, flags: IncrFlags) -> Result<Exit, Failure> {
    let key = Bytes::from(flags.key.into_vec());
    let outcome = globals.connect_for_keys(&flags.cluster).await?.increment(key.clone(), flags.by).await;
    match globals.output {
        Format::Json => {
            let mut object = match &outcome {
                Ok(sum) => json!({ "outcome": "done", "value": sum }),
                Err(error) => error_json(error),
            };
            object["key"] = output::json_bytes(&key);
            output::write_json(&object)?;
        }
        Format::Table | Format::Raw => {
            if let Ok(sum) = &outcome {
                output::line(&sum.to_string())?;
            }
        }
    }
    outcome.map(|_| Exit::Done).map_err(to_failure)
}
