//! `export`: all keys, or those with a prefix, as lines of JSON.

mod partial_file;
mod stopped;

use crate::commands::keys::loose_flag::{self, LooseFlag, is_lost_snapshot};
use crate::connection::client_errors::namespace_failure;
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
use types::{ProtocolLevel, namespaces};

/// How often an export to a file starts again after its snapshot was lost.
const RESTARTS_MAX: u32 = 3;

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Each line is a key: {\"key\":\"a\",\"value\":\"1\"}. Bytes that are not UTF-8 are written as {\"base64\":\"…\"}, and a \
    value that expires has its remaining time to live in ttl_ms. dhtctl import reads such lines.\n\n\
    The result shows all keys as they were at one instant. If a partition fails over or moves meanwhile, an export to a file starts \
    again, up to three times.\n\n\
    With --loose, it has every key that was written before it began, and may have later changes. If such an export to a file fails, \
    run it again within an hour to continue it. One to standard output continues with --after and its last key.\n\n\
    The keys of etcd namespaces are left out, unless --prefix begins with _etcd/. The command names those namespaces.\n\n\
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
    loose: LooseFlag,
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

    /// The inner error is a failure of the cluster.
    async fn next(&mut self) -> Result<Result<Option<KeyLine>, client::Error>, Failure> {
        let line = |ScanItem { key, value, lifetime, .. }| KeyLine { key, value: Some(value), lifetime, version: None };
        match self {
            Source::Running(_, scan) => Ok(scan.next().await.map(|item| item.map(line))),
            Source::Stopped(stopped) => stopped.next().map(Ok),
        }
    }

    fn finish(&self) -> Result<Exit, Failure> {
        match self {
            Source::Running(..) => Ok(Exit::Done),
            Source::Stopped(stopped) => stopped.finish().map(|()| Exit::Done),
        }
    }
}

/// `advice` tells how to continue.
fn failure(error: client::Error, advice: Option<String>) -> Failure {
    let Failure { exit, message } = loose_flag::failure(error);
    Failure::new(exit, message + &advice.unwrap_or_default())
}

pub(crate) async fn run(globals: &GlobalFlags, flags: ExportFlags) -> Result<Exit, Failure> {
    let ExportFlags { file, prefix, after, from_dir, loose, cluster } = flags;
    let prefix = Bytes::from(prefix.into_vec());
    let (mut source, origin) = if from_dir.is_empty() {
        let client = loose.apply(globals.connect_for_keys(&cluster).await?);
        let (origin, scan) = (client.view().cluster.to_string(), scan(&client, prefix.clone(), Bytes::new()));
        (Source::Running(client, scan), origin)
    } else {
        let stopped = StoppedCluster::open(&from_dir, prefix.clone())?;
        let origin = format!("{} {from_dir:?}", stopped.cluster());
        (Source::Stopped(Box::new(stopped)), origin)
    };
    // The rest of an export can't be read at the instant of its beginning.
    let can_continue = match &source {
        Source::Running(client, _) => loose.loose || client.view().level < ProtocolLevel::V0_8,
        Source::Stopped(_) => true,
    };
    let left_out = source.hidden_namespaces(&prefix).await?;
    if !left_out.is_empty() {
        let (count, names) = (counted(left_out.len(), "etcd namespace"), left_out.join(", "));
        output::note(&format!("this leaves out {count}, which dhtctl backup includes: {names}"));
    }
    let Some(file) = file.filter(|file| file.as_os_str() != "-") else {
        source.continue_after(prefix, after.unwrap_or_default().into_vec().into());
        return to_stdout(&mut source, can_continue).await;
    };
    let mut partial = PartialFile::open(&file, &format!("{origin} {}\n", prefix.escape_ascii()))?;
    if !can_continue {
        partial.start_again()?;
    }
    if let Some(after) = partial.last_key.clone() {
        output::note(&format!("continuing {} after {}", partial.path.display(), output::text_bytes(&after)));
        source.continue_after(prefix.clone(), after);
    }
    let mut restarts = 0;
    let count = loop {
        match to_file(&mut source, &mut partial).await? {
            Ok(count) => break count,
            Err(error) if is_lost_snapshot(&error) && restarts < RESTARTS_MAX => restarts += 1,
            Err(error) => {
                return Err(failure(
                    error,
                    can_continue.then(|| "; run the same command again to continue".to_owned()),
                ));
            }
        }
        output::note("a node has lost the export's snapshot; starting again");
        partial.start_again()?;
        source.continue_after(prefix.clone(), Bytes::new());
    };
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

/// Returns how many keys were added, or how the cluster has failed.
async fn to_file(source: &mut Source, file: &mut PartialFile) -> Result<Result<usize, client::Error>, Failure> {
    let progress = Progress::of_keys();
    let mut count = 0;
    loop {
        let next = source.next().await?;
        let Ok(Some(line)) = next else { return Ok(next.map(|_| count)) };
        file.add(&line.to_line())?;
        count += 1;
        progress.add(1);
    }
}

async fn to_stdout(source: &mut Source, can_continue: bool) -> Result<Exit, Failure> {
    let progress = if std::io::stdout().is_terminal() { Progress::hidden() } else { Progress::of_keys() };
    let mut lines = Lines::new();
    let mut last: Option<Bytes> = None;
    loop {
        let next = source.next().await;
        let Ok(Ok(Some(line))) = next else {
            // The keys before a failure are valid.
            lines.flush()?;
            let advice = last
                .filter(|_| can_continue)
                .map(|key| format!("; continue with --after {}", output::text_bytes(&key)));
            next?.map_err(|error| failure(error, advice))?;
            return source.finish();
        };
        if !lines.line(line.to_line().trim_end().as_bytes())? {
            return Ok(Exit::Done);
        }
        last = Some(line.key);
        progress.add(1);
    }
}
