//! `export`: all keys, or those with a prefix, as lines of JSON.

mod partial_file;

use crate::commands::transfer::key_lines::KeyLine;
use crate::connection::client_errors::to_failure;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, Lines, counted};
use crate::terminal::progress::Progress;
use bytes::Bytes;
use clap::Args;
use client::{Scan, ScanItem, ScanOptions};
use daemon::{Exit, Failure};
use partial_file::PartialFile;
use serde_json::json;
use std::ffi::OsString;
use std::io::IsTerminal;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Each line is a key: {\"key\":\"a\",\"value\":\"1\"}. Bytes that are not UTF-8 are written as {\"base64\":\"…\"}, and a \
    value that expires has its remaining time to live in ttl_ms. dhtctl import reads such lines.\n\n\
    If an export to a file fails, run it again within an hour to continue it. The keys are in order, so an export to standard \
    output continues with --after and its last key.\n\n\
    The result has every key that was written before the export began. Changes made meanwhile may be included or not, even \
    half of a transaction. dhtctl backup copies all keys as they were at one instant."
)]
pub(crate) struct ExportFlags {
    /// The file to write; without it, the keys go to standard output.
    file: Option<PathBuf>,
    /// Only keys that begin with this.
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: OsString,
    /// Only keys after this one, to continue an export.
    #[arg(long, value_name = "KEY", conflicts_with = "file")]
    after: Option<OsString>,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub(crate) async fn run(globals: &GlobalFlags, flags: ExportFlags) -> Result<Exit, Failure> {
    let ExportFlags { file, prefix, after, cluster } = flags;
    let client = globals.connect(&cluster).await?;
    let options = ScanOptions { prefix: prefix.into_vec().into(), with_lifetimes: true, ..ScanOptions::default() };
    let Some(file) = file.filter(|file| file.as_os_str() != "-") else {
        let after = after.unwrap_or_default().into_vec().into();
        return to_stdout(&mut client.scan(ScanOptions { after, ..options })).await;
    };
    let source = format!("{} {}\n", client.view().cluster, options.prefix.escape_ascii());
    let mut partial = PartialFile::open(&file, &source)?;
    let after = partial.last_key.clone().unwrap_or_default();
    if !after.is_empty() {
        output::note(&format!("continuing {} after {}", partial.path.display(), output::text_bytes(&after)));
    }
    let count = to_file(&mut client.scan(ScanOptions { after, ..options }), &mut partial).await?;
    partial.complete()?;
    let name = file.display();
    output::print(
        globals.output,
        || format!("exported {} to {name}", counted(count, "key")),
        || json!({ "exported": count, "file": name.to_string() }),
        || vec![count.to_string()],
    )
}

/// Returns how many keys were added.
async fn to_file(scan: &mut Scan, file: &mut PartialFile) -> Result<usize, Failure> {
    let interrupted = |error| {
        let Failure { exit, message } = to_failure(error);
        Failure::new(exit, format!("{message}; run the same command again to continue"))
    };
    let progress = Progress::of_keys();
    let mut count = 0;
    while let Some(item) = scan.next().await.map_err(interrupted)? {
        file.add(&key_line(item))?;
        count += 1;
        progress.add(1);
    }
    Ok(count)
}

async fn to_stdout(scan: &mut Scan) -> Result<Exit, Failure> {
    let progress = if std::io::stdout().is_terminal() { Progress::hidden() } else { Progress::of_keys() };
    let mut lines = Lines::new();
    let mut last = None;
    loop {
        let next = scan.next().await;
        let Ok(Some(item)) = next else {
            // The keys before a failure are valid.
            lines.flush()?;
            return next.map(|_| Exit::Done).map_err(|error| {
                let Failure { exit, message } = to_failure(error);
                let advice = last.map(|key: Bytes| format!("; continue with --after {}", output::text_bytes(&key)));
                Failure::new(exit, message + &advice.unwrap_or_default())
            });
        };
        last = Some(item.key.clone());
        if !lines.line(key_line(item).trim_end().as_bytes())? {
            return Ok(Exit::Done);
        }
        progress.add(1);
    }
}

fn key_line(item: ScanItem) -> String {
    let ScanItem { key, value, lifetime, .. } = item;
    KeyLine { key, value: Some(value), lifetime, version: None }.to_line()
}
