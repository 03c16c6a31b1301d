//! `export`: all keys, or those with a prefix, as lines of JSON.
//!
//! A file gets its name when it is complete. Until then it is called `NAME.partial`, and the next export to the same name
//! continues it. So the last complete export stays until there is a newer one.

use crate::client_errors::to_failure;
use crate::global_flags::{ClusterFlags, GlobalFlags};
use crate::key_lines::{KeyLine, LINE_BYTES_MAX};
use crate::output::{self, Lines, counted};
use crate::progress::Progress;
use bytes::Bytes;
use clap::Args;
use client::{Scan, ScanItem, ScanOptions};
use daemon::{Exit, Failure};
use serde_json::json;
use std::ffi::OsString;
use std::fs::File;
use std::io::{BufWriter, IsTerminal, Read, Seek, SeekFrom, Write};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Each line is a key: {\"key\":\"a\",\"value\":\"1\"}. Bytes that are not UTF-8 are written as {\"base64\":\"…\"}, and a \
    value that expires has its whole time to live in ttl_ms. dhtctl import reads such lines.\n\n\
    If an export to a file fails, run it again: it continues where it ended. The keys are in order, so an export to standard \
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
    let mut partial = file.as_deref().map(PartialFile::open).transpose()?;
    let prefix = Bytes::from(prefix.into_vec());
    let after = match &partial {
        Some(partial) => partial.last_key.clone().unwrap_or_default(),
        None => after.map(|after| after.into_vec().into()).unwrap_or_default(),
    };
    if let (Some(partial), false) = (&partial, after.is_empty()) {
        if !after.starts_with(&prefix) {
            let path = partial.path.display();
            return Err(Failure::usage(format!("{path} was begun with another --prefix; delete it to start again")));
        }
        output::note(&format!("continuing {} after {}", partial.path.display(), output::text_bytes(&after)));
    }
    let client = globals.connect(&cluster).await?;
    let options = ScanOptions { prefix, after, with_lifetimes: true, ..ScanOptions::default() };
    let mut scan = client.scan(options);
    match (&mut partial, file) {
        (Some(partial), Some(file)) => {
            let count = partial.fill(&mut scan).await?;
            partial.complete(&file)?;
            let name = file.display();
            output::print(
                globals.output,
                || format!("exported {} to {name}", counted(count as usize, "key")),
                || json!({ "exported": count, "file": name.to_string() }),
                || vec![count.to_string()],
            )
        }
        _ => to_stdout(&mut scan).await,
    }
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

/// A file that is not complete yet.
struct PartialFile {
    path: PathBuf,
    file: BufWriter<File>,
    last_key: Option<Bytes>,
}

impl PartialFile {
    /// Opens or creates the partial file for `name`, and removes what follows its last complete line.
    fn open(name: &Path) -> Result<PartialFile, Failure> {
        let mut path = name.as_os_str().to_owned();
        path.push(".partial");
        let path = PathBuf::from(path);
        let open = || {
            let mut file = File::options().read(true).write(true).create(true).truncate(false).open(&path)?;
            let (end, last_line) = last_line(&mut file)?;
            file.set_len(end)?;
            file.seek(SeekFrom::End(0))?;
            Ok((file, last_line))
        };
        let (file, last_line) = open().map_err(|error| cannot_write(&path, &error))?;
        let last_key = last_line.map(|line| KeyLine::parse(&line)).transpose().map_err(|why| {
            Failure::usage(format!("{} is not a partial export: {why}; delete it to start again", path.display()))
        })?;
        Ok(PartialFile {
            path,
            file: BufWriter::with_capacity(256 << 10, file),
            last_key: last_key.map(|line| line.key),
        })
    }

    /// Returns how many keys were added.
    async fn fill(&mut self, scan: &mut Scan) -> Result<u64, Failure> {
        let progress = Progress::of_keys();
        let mut count = 0;
        loop {
            let next = scan.next().await;
            let Ok(Some(item)) = next else {
                self.file.flush().map_err(|error| cannot_write(&self.path, &error))?;
                return next.map(|_| count).map_err(|error| {
                    let Failure { exit, message } = to_failure(error);
                    Failure::new(exit, format!("{message}; run the same command again to continue"))
                });
            };
            self.file.write_all(key_line(item).as_bytes()).map_err(|error| cannot_write(&self.path, &error))?;
            count += 1;
            progress.add(1);
        }
    }

    fn complete(&self, name: &Path) -> Result<(), Failure> {
        let renamed = self.file.get_ref().sync_all().and_then(|()| std::fs::rename(&self.path, name));
        renamed.map_err(|error| cannot_write(name, &error))
    }
}

fn cannot_write(path: &Path, error: &std::io::Error) -> Failure {
    Failure::unavailable(format!("cannot write {}: {error}; check the path and the free space", path.display()))
}

/// The end of the last complete line, and that line.
fn last_line(file: &mut (impl Read + Seek)) -> std::io::Result<(u64, Option<Vec<u8>>)> {
    let length = file.seek(SeekFrom::End(0))?;
    // The last line may be incomplete, and the one before it is wanted.
    let from = length.saturating_sub(2 * LINE_BYTES_MAX as u64);
    file.seek(SeekFrom::Start(from))?;
    let mut tail = Vec::new();
    file.read_to_end(&mut tail)?;
    let is_end = |byte: &u8| *byte == b'\n';
    let Some(end) = tail.iter().rposition(is_end) else { return Ok((0, None)) };
    let begin = tail[..end].iter().rposition(is_end).map_or(0, |before| before + 1);
    Ok((from + end as u64 + 1, Some(tail[begin..end].to_vec())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Cursor;

    /// Guards against a continued export with half a line in its middle, or without its last key.
    #[test]
    fn an_export_continues_after_its_last_complete_line() {
        let last = |text: &str| last_line(&mut Cursor::new(text)).unwrap();
        assert_eq!(last(""), (0, None));
        assert_eq!(last("{\"key\":\"a"), (0, None));
        assert_eq!(last("one\n"), (4, Some(b"one".to_vec())));
        assert_eq!(last("one\ntwo\nthr"), (8, Some(b"two".to_vec())));
    }
}
