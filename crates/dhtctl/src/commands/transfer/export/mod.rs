//! `export`: all keys, or those with a prefix, as lines of JSON.

mod partial_file;
mod stopped;

use crate::connection::client_errors::{namespace_failure, to_failure};
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, Lines, counted};
use crate::terminal::progress::Progress;
use bytes::Bytes;
use clap::Args;
use client::{Client, Scan, ScanItem, ScanOptions};
use daemon::{Exit, Failure};
use etcd_front::{Error, Namespaces};
use partial_file::PartialFile;
use restore::key_lines::KeyLine;
use serde_json::json;
use std::ffi::OsString;
use std::io::IsTerminal;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use stopped::StoppedCluster;
use types::namespaces;

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Each line is a key: {\"key\":\"a\",\"value\":\"1\"}. Bytes that are not UTF-8 are written as {\"base64\":\"…\"}, and a \
    value that expires has its remaining time to live in ttl_ms. dhtctl import reads such lines.\n\n\
    If an export to a file fails, run it again within an hour to continue it. The keys are in order, so an export to standard \
    output continues with --after and its last key.\n\n\
    The result has every key that was written before the export began. Changes made meanwhile may be included or not, even \
    half of a transaction. dhtctl backup copies all keys as they were at one instant. The keys of etcd namespaces are left \
    out, unless --prefix begins with _etcd/. The command names those namespaces.\n\n\
    With --from-dir, nothing has to run, nothing in the directories changes, and namespaces are included. TMPDIR needs room for a copy of their stores. \
    The exit code is 4 if the directories are no majority for some partitions, which are then named."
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
    /// Read the data directory of a stopped storage node instead of a running cluster. Repeat it for each node.
    #[arg(long, value_name = "DIR")]
    from_dir: Vec<PathBuf>,
    #[command(flatten)]
    cluster: ClusterFlags,
}

/// Where the keys come from.
enum Source {
    Running(Client, Box<Scan>),
    Stopped(Box<StoppedCluster>),
}

fn scan(client: &Client, prefix: Bytes, after: Bytes) -> Box<Scan> {
    Box::new(client.scan(ScanOptions { prefix, after, with_lifetimes: true, ..ScanOptions::default() }))
}

impl Source {
    /// The names of the etcd namespaces whose keys have this prefix, and are left out.
    async fn hidden_namespaces(&self, prefix: &[u8]) -> Result<Vec<String>, Failure> {
        let hides_them = namespaces::ROOT.as_bytes().starts_with(prefix) && !namespaces::are_named_by(prefix);
        let listed = match self {
            Source::Running(client, _) if hides_them => Namespaces::new(client.clone()).list().await,
            _ => return Ok(Vec::new()),
        };
        let name = |namespace: Result<etcd_front::Summary, Error>| match namespace {
            Ok(summary) => Ok(summary.name.to_string()),
            Err(Error::Damaged(name, _) | Error::NewerFormat(name)) => Ok(name.to_string()),
            Err(error) => Err(namespace_failure(error)),
        };
        listed.map_err(namespace_failure)?.into_iter().map(name).collect()
    }

    fn continue_after(&mut self, prefix: Bytes, after: Bytes) {
        match self {
            Source::Running(client, running) => *running = scan(client, prefix, after),
            Source::Stopped(stopped) => stopped.after = after,
        }
    }

    /// `advice` tells how to continue after a failure of the cluster.
    async fn next(&mut self, advice: impl FnOnce() -> String) -> Result<Option<KeyLine>, Failure> {
        let item = match self {
            Source::Running(_, scan) => scan.next().await.map_err(to_failure),
            Source::Stopped(stopped) => return stopped.next(),
        };
        let line = |ScanItem { key, value, lifetime, .. }| KeyLine { key, value: Some(value), lifetime, version: None };
        item.map(|item| item.map(line)).map_err(|Failure { exit, message }| Failure::new(exit, message + &advice()))
    }

    fn finish(&self) -> Result<Exit, Failure> {
        match self {
            Source::Running(..) => Ok(Exit::Done),
            Source::Stopped(stopped) => stopped.finish().map(|()| Exit::Done),
        }
    }
}

pub(crate) async fn run(globals: &GlobalFlags, flags: ExportFlags) -> Result<Exit, Failure> {
    let ExportFlags { file, prefix, after, from_dir, cluster } = flags;
    let prefix = Bytes::from(prefix.into_vec());
    let (mut source, origin) = if from_dir.is_empty() {
        let client = globals.connect_for_keys(&cluster).await?;
        let (origin, scan) = (client.view().cluster.to_string(), scan(&client, prefix.clone(), Bytes::new()));
        (Source::Running(client, scan), origin)
    } else {
        let stopped = StoppedCluster::open(&from_dir, prefix.clone())?;
        let origin = format!("{} {from_dir:?}", stopped.cluster());
        (Source::Stopped(Box::new(stopped)), origin)
    };
    let left_out = source.hidden_namespaces(&prefix).await?;
    if !left_out.is_empty() {
        let (count, names) = (counted(left_out.len(), "etcd namespace"), left_out.join(", "));
        output::note(&format!("this leaves out {count}, which dhtctl backup includes: {names}"));
    }
    let Some(file) = file.filter(|file| file.as_os_str() != "-") else {
        source.continue_after(prefix, after.unwrap_or_default().into_vec().into());
        return to_stdout(&mut source).await;
    };
    let mut partial = PartialFile::open(&file, &format!("{origin} {}\n", prefix.escape_ascii()))?;
    if let Some(after) = partial.last_key.clone() {
        output::note(&format!("continuing {} after {}", partial.path.display(), output::text_bytes(&after)));
        source.continue_after(prefix, after);
    }
    let count = to_file(&mut source, &mut partial).await?;
    partial.complete()?;
    let name = file.display();
    output::print(
        globals.output,
        || format!("exported {} to {name}", counted(count, "key")),
        || json!({ "exported": count, "file": name.to_string(), "namespaces_left_out": left_out }),
        || vec![count.to_string()],
    )?;
    source.finish()
}

/// Returns how many keys were added.
async fn to_file(source: &mut Source, file: &mut PartialFile) -> Result<usize, Failure> {
    let progress = Progress::of_keys();
    let mut count = 0;
    while let Some(line) = source.next(|| "; run the same command again to continue".to_owned()).await? {
        file.add(&line.to_line())?;
        count += 1;
        progress.add(1);
    }
    Ok(count)
}

async fn to_stdout(source: &mut Source) -> Result<Exit, Failure> {
    let progress = if std::io::stdout().is_terminal() { Progress::hidden() } else { Progress::of_keys() };
    let mut lines = Lines::new();
    let mut last: Option<Bytes> = None;
    loop {
        let advice = |key: &Bytes| format!("; continue with --after {}", output::text_bytes(key));
        let next = source.next(|| last.as_ref().map(advice).unwrap_or_default()).await;
        let Ok(Some(line)) = next else {
            // The keys before a failure are valid.
            lines.flush()?;
            return next.and_then(|_| source.finish());
        };
        if !lines.line(line.to_line().trim_end().as_bytes())? {
            return Ok(Exit::Done);
        }
        last = Some(line.key);
        progress.add(1);
    }
}
