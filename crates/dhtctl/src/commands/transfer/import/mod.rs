//! `import`: brings keys from files and from other stores.
//!
//! A thread reads the source ([`files`] or [`redis_server`]) and hands what it finds to a [`Sink`]. This module writes it.

mod files;
mod json;
mod namespaces;
mod redis_server;
mod sink;
mod table;

use crate::commands::transfer::key_lines::KeyLine;
use crate::commands::transfer::key_writer::{Existing, KeyWriter};
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, Format, counted};
use crate::terminal::progress::Progress;
use clap::Args;
use daemon::input::{self, Encoding};
use daemon::{Exit, Failure};
use etcd_front::Namespaces;
use namespaces::{NamespaceImport, Verdict};
use serde_json::json;
use sink::{Found, Sink};
use std::collections::BTreeMap;
use std::path::PathBuf;
use tokio::sync::mpsc;

/// Keys that are read ahead.
const WAITING_MAX: usize = 64;
/// Keys that a dry run shows to people.
const SHOWN_MAX: usize = 20;

#[derive(Clone, Debug, Args)]
#[command(after_help = "These formats are recognised, also if they are gzipped:\n\
    \x20 JSON lines    {\"key\":\"a\",\"value\":\"1\",\"ttl_ms\":60000}, as dhtctl export writes them\n\
    \x20 a JSON array  of such objects\n\
    \x20 CSV and TSV   with the columns key, value and optionally ttl_ms\n\
    \x20 the output of `etcdctl get -w json` and of `consul kv export`\n\n\
    Each key is written like a setr, so existing keys get the new values. ttl_ms counts from now. Keys that depend on a \
    lease are left out, because leases belong to their cluster. So are the keys of etcd namespaces, which begin with _etcd/{.\n\n\
    If an import fails, it says with which --from-line it continues. To repeat lines is harmless.")]
pub(crate) struct ImportFlags {
    /// The file with the keys; without it, they come from standard input.
    file: Option<PathBuf>,
    /// Copy the strings and hashes of a running Redis: redis://[USER:PASSWORD@]HOST:PORT[/DATABASE]. The variable
    /// REDISCLI_AUTH can have the password.
    #[arg(long, value_name = "URL", conflicts_with_all = ["file", "from_line", "encoding"])]
    from: Option<String>,
    /// Read everything and show what was understood, but write nothing. --output raw prints all keys as JSON lines.
    #[arg(long)]
    dry_run: bool,
    /// Begin with this line, or with this entry of a JSON array, to continue an import.
    #[arg(long, value_name = "N", default_value_t = 1, hide_default_value = true)]
    from_line: u64,
    /// The encoding of a file that is neither UTF-8 nor UTF-16, such as windows-1252.
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    encoding: Option<&'static Encoding>,
    /// Bring in the etcd namespaces that don't exist here. Only export --from-dir is sure to have them whole.
    #[arg(long, conflicts_with = "from")]
    namespaces: bool,
    #[command(flatten)]
    cluster: ClusterFlags,
}

fn encoding(name: &str) -> Result<&'static Encoding, &'static str> {
    Encoding::for_label(name.as_bytes()).ok_or("unknown encoding; examples are windows-1252, macintosh and shift_jis")
}

pub(crate) async fn run(globals: &GlobalFlags, flags: ImportFlags) -> Result<Exit, Failure> {
    let writer = match flags.dry_run {
        true => None,
        false => Some(KeyWriter::new(globals.connect(&flags.cluster).await?, Existing::Overwrite)),
    };
    let namespaces = match flags.namespaces {
        true => Some(NamespaceImport::new(Namespaces::new(globals.connect(&flags.cluster).await?))),
        false => None,
    };
    let mut import = Import { writer, namespaces, output: globals.output, ..Import::default() };
    let (found, progress) = start_reading(&flags, globals)?;
    let outcome = tokio::select! {
        outcome = import.take_all(found, progress) => outcome,
        Ok(_) = daemon::shutdown::requested(false) => Err(Failure::new(Exit::Unknown, "the import was interrupted")),
    };
    import.remarks.iter().for_each(|remark| output::note(remark));
    for (kind, count) in &import.left_out {
        output::note(&format!("left out {} {kind}", counted(*count, "key")));
    }
    outcome.map_err(|Failure { exit, message }| {
        let advice = match import.writer.as_ref().filter(|writer| writer.written() > 0) {
            Some(_) if flags.from.is_some() => "; some keys are imported, and it is safe to begin again".to_owned(),
            Some(writer) => format!("; afterwards, continue with --from-line {}", writer.through() + 1),
            None => String::new(),
        };
        Failure::new(exit, message + &advice)
    })?;
    import.report()
}

/// Reads on a thread of its own, because the sources block. The progress that it returns counts keys.
fn start_reading(flags: &ImportFlags, globals: &GlobalFlags) -> Result<(mpsc::Receiver<Found>, Progress), Failure> {
    let (sender, found) = mpsc::channel(WAITING_MAX);
    let sink = Sink::new(sender, flags.from_line);
    if let Some(url) = flags.from.clone() {
        let timeout = globals.timeout;
        std::thread::spawn(move || sink.end(redis_server::read(&url, timeout, &sink)));
        return Ok((found, Progress::of_keys()));
    }
    let (path, encoding) = (flags.file.clone().unwrap_or_else(|| "-".into()), flags.encoding);
    let source =
        input::open(&path).map_err(|error| Failure::usage(format!("can't read {}: {error}", path.display())))?;
    let (of_bytes, of_keys) = match path.metadata().ok().filter(std::fs::Metadata::is_file) {
        Some(file) => (Progress::of_bytes(file.len()), Progress::hidden()),
        None => (Progress::hidden(), Progress::of_keys()),
    };
    std::thread::spawn(move || {
        sink.end(files::read(of_bytes.reading(source), encoding, &sink).map_err(Failure::usage));
    });
    Ok((found, of_keys))
}

#[derive(Default)]
struct Import {
    /// `None` in a dry run.
    writer: Option<KeyWriter>,
    /// `None` without `--namespaces`.
    namespaces: Option<NamespaceImport>,
    output: Format,
    format: &'static str,
    keys: usize,
    shown: Vec<String>,
    left_out: BTreeMap<String, usize>,
    remarks: Vec<String>,
}

impl Import {
    async fn take_all(&mut self, mut source: mpsc::Receiver<Found>, progress: Progress) -> Result<(), Failure> {
        loop {
            let found = match &mut self.writer {
                Some(writer) => writer.continue_until(source.recv()).await?,
                None => source.recv().await,
            };
            match found.ok_or_else(|| Failure::bug("the reader of an import has ended early"))? {
                Found::Format(format) => self.format = format,
                Found::Key(number, line) => {
                    self.take_key(number, line).await?;
                    progress.add(1);
                }
                Found::LeftOut(kind) => *self.left_out.entry(kind).or_default() += 1,
                Found::Remark(remark) if self.remarks.contains(&remark) => {}
                Found::Remark(remark) => self.remarks.push(remark),
                Found::End(outcome) => {
                    if let Some(writer) = &mut self.writer {
                        writer.finish().await?;
                    }
                    return outcome;
                }
            }
        }
    }

    async fn take_key(&mut self, number: u64, line: KeyLine) -> Result<(), Failure> {
        let verdict = match &mut self.namespaces {
            _ if !types::namespaces::contains(&line.key) => Verdict::Write,
            Some(namespaces) => namespaces.take(&line, self.writer.as_mut()).await?,
            None => Verdict::LeaveOut("of etcd namespaces; --namespaces brings in those that don't exist".to_owned()),
        };
        if let Verdict::LeaveOut(kind) = verdict {
            *self.left_out.entry(kind).or_default() += 1;
            return Ok(());
        }
        self.keys += 1;
        match &mut self.writer {
            Some(_) if matches!(verdict, Verdict::Done) => {}
            Some(writer) => writer.write(number, line).await?,
            None if self.output == Format::Raw => output::write(line.to_line().as_bytes())?,
            None if self.keys <= SHOWN_MAX => self.shown.push(format!("\n  {:.200}", line.to_line().trim_end())),
            None => {}
        }
        Ok(())
    }

    fn report(&self) -> Result<Exit, Failure> {
        let (keys, format, left_out) = (self.keys, self.format, self.left_out.values().sum::<usize>());
        let namespaces = self.namespaces.as_ref().map(NamespaceImport::finish).transpose()?.unwrap_or_default();
        let with = match namespaces.len() {
            0 => String::new(),
            count => format!(", with {} ({})", counted(count, "etcd namespace"), namespaces.join(", ")),
        };
        if self.writer.is_some() {
            let json = || json!({ "imported": keys, "left_out": left_out, "format": format, "namespaces": namespaces });
            return output::print(
                self.output,
                || format!("imported {}{with}", counted(keys, "key")),
                json,
                || vec![keys.to_string()],
            );
        }
        let more = if keys > SHOWN_MAX { "\n  …" } else { "" };
        let text = || format!("would import {} from {format}{with}{}{more}", counted(keys, "key"), self.shown.concat());
        output::print(
            self.output,
            text,
            || json!({ "would_import": keys, "left_out": left_out, "format": format, "namespaces": namespaces }),
            Vec::new,
        )
    }
}
