//! `import`: brings keys from files and from other stores.
//!
//! A thread reads the [`source`] and hands what it finds to a sink. This module writes it. A file is read twice: the first pass is
//! a dry run, so a mistake in any line is found before the first write.

mod dotenv;
mod entry;
mod files;
mod json;
mod namespaces;
mod redis_server;
mod sink;
mod source;
mod table;
mod tally;

use super::targets::restore_failure;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, Format, counted};
use clap::Args;
use client::Client;
use daemon::{Exit, Failure};
use etcd_front::Namespaces;
use namespaces::{NamespaceImport, Verdict};
use restore::key_lines::KeyLine;
use restore::{Existing, KeyWriter};
use serde_json::json;
use sink::Found;
use source::{Reading, Source, SourceFlags};
use tally::Tally;

/// Keys that a dry run shows to people.
const SHOWN_MAX: usize = 20;

#[derive(Clone, Debug, Args)]
#[command(after_help = "These formats are recognised, also if they are gzipped:\n\
    \x20 JSON lines     {\"key\":\"a\",\"value\":\"1\",\"ttl_ms\":60000}, as dhtctl export writes them\n\
    \x20 a JSON array   of such objects\n\
    \x20 a JSON object  {\"a\":\"1\",\"b\":\"2\"}\n\
    \x20 CSV and TSV    with the columns key, value and optionally ttl_ms, or with those that you name\n\
    \x20 .env files     NAME=value\n\
    \x20 the output of `etcdctl get -w json` and of `consul kv export`, or entries from it\n\n\
    Each key is written like a setr, so existing keys get the new values. ttl_ms counts from now. Keys that depend on a \
    lease are left out, because leases belong to their cluster. So are the keys of etcd namespaces, which begin with _etcd/{.\n\n\
    A file is checked completely before the first write. A pipe is written as it arrives. If an import fails halfway, it says \
    with which --from-line it continues. To repeat lines is harmless.")]
pub(crate) struct ImportFlags {
    #[command(flatten)]
    source: SourceFlags,
    /// Read everything and show what was understood, but write nothing. --output raw prints all keys as JSON lines.
    #[arg(long)]
    dry_run: bool,
    /// Bring in the etcd namespaces that don't exist here. Only export --from-dir is sure to have them whole.
    #[arg(long, conflicts_with = "from")]
    namespaces: bool,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub(crate) async fn run(globals: &GlobalFlags, flags: ImportFlags) -> Result<Exit, Failure> {
    let client = match flags.dry_run && !flags.namespaces {
        true => None,
        false => Some(globals.connect_for_keys(&flags.cluster).await?),
    };
    let mut source = Source::open(flags.source, globals.timeout)?;
    let for_namespaces = client.as_ref().filter(|_| flags.namespaces);
    let Some(client) = client.clone().filter(|_| !flags.dry_run) else {
        let mut pass = Pass::new(for_namespaces, Target::Preview(globals.output, Vec::new()), Tally::default());
        pass.run(source.read()?).await?;
        return pass.report(globals.output);
    };
    let mut tally = Tally::default();
    if source.can_be_read_twice() {
        let checked = Pass::new(for_namespaces, Target::Nowhere, tally).run(source.read()?).await;
        checked.map_err(|Failure { exit, message }| Failure::new(exit, message + "; nothing was imported"))?;
        tally = Tally::without_remarks();
    }
    let writer = KeyWriter::new(client.into(), Existing::Overwrite);
    let mut pass = Pass::new(for_namespaces, Target::Cluster(writer), tally);
    pass.run(source.read()?).await.map_err(|Failure { exit, message }| {
        let advice = match pass.target.writer().filter(|writer| writer.written() > 0) {
            Some(_) if !source.has_lines() => "; some keys are imported, and it is safe to begin again".to_owned(),
            Some(writer) => format!("; afterwards, continue with --from-line {}", writer.through() + 1),
            None => String::new(),
        };
        Failure::new(exit, message + &advice)
    })?;
    pass.report(globals.output)
}

/// Where the keys go.
enum Target {
    Cluster(KeyWriter),
    /// A dry run, with the lines that it will show.
    Preview(Format, Vec<String>),
    Nowhere,
}

impl Target {
    fn writer(&mut self) -> Option<&mut KeyWriter> {
        if let Target::Cluster(writer) = self { Some(writer) } else { None }
    }
}

/// One reading of the source.
struct Pass {
    target: Target,
    /// `None` without `--namespaces`.
    namespaces: Option<NamespaceImport>,
    imported_namespaces: Vec<String>,
    format: &'static str,
    tally: Tally,
}

impl Pass {
    fn new(for_namespaces: Option<&Client>, target: Target, tally: Tally) -> Pass {
        let namespaces = for_namespaces.map(|client| NamespaceImport::new(Namespaces::new(client.clone())));
        Pass { target, namespaces, imported_namespaces: Vec::new(), format: "", tally }
    }

    async fn run(&mut self, reading: Reading) -> Result<(), Failure> {
        let outcome = tokio::select! {
            outcome = self.take_all(reading) => outcome,
            Ok(_) = daemon::shutdown::requested(false) => Err(Failure::new(Exit::Unknown, "the import was interrupted")),
        };
        self.tally.sum_up(outcome.is_ok());
        outcome?;
        self.imported_namespaces = self.namespaces.as_ref().map_or(Ok(Vec::new()), NamespaceImport::finish)?;
        Ok(())
    }

    async fn take_all(&mut self, Reading { mut found, progress }: Reading) -> Result<(), Failure> {
        loop {
            let next = match self.target.writer() {
                Some(writer) => writer.continue_until(found.recv()).await.map_err(restore_failure)?,
                None => found.recv().await,
            };
            match next.ok_or_else(|| Failure::bug("the reader of an import has ended early"))? {
                Found::Format(format) => self.format = format,
                Found::Key { unit, number, line } => {
                    self.take_key(unit, number, line).await?;
                    progress.add(1);
                }
                Found::LeftOut(kind) => self.tally.leave_out(kind),
                Found::Remark(remark) => self.tally.remark(remark),
                Found::End(outcome) => {
                    if let Some(writer) = self.target.writer() {
                        writer.finish().await.map_err(restore_failure)?;
                    }
                    return outcome;
                }
            }
        }
    }

    async fn take_key(&mut self, unit: Option<&str>, number: u64, line: KeyLine) -> Result<(), Failure> {
        let verdict = match &mut self.namespaces {
            _ if !types::namespaces::contains(&line.key) => Verdict::Write,
            Some(namespaces) => namespaces.take(&line, self.target.writer()).await?,
            None => Verdict::LeaveOut("of etcd namespaces; --namespaces brings in those that don't exist".to_owned()),
        };
        if let Verdict::LeaveOut(kind) = verdict {
            self.tally.leave_out(kind);
            return Ok(());
        }
        self.tally.add(&line.key, unit.map(|unit| (unit, number)));
        match &mut self.target {
            Target::Cluster(writer) if matches!(verdict, Verdict::Write) => {
                writer.write(number, line).await.map_err(restore_failure)?;
            }
            Target::Preview(Format::Raw, _) => output::write(line.to_line().as_bytes())?,
            Target::Preview(_, shown) if shown.len() < SHOWN_MAX => {
                shown.push(format!("\n  {:.200}", line.to_line().trim_end()));
            }
            _ => {}
        }
        Ok(())
    }

    fn report(&self, output: Format) -> Result<Exit, Failure> {
        let (keys, left_out, namespaces) = (self.tally.keys(), self.tally.left_out(), &self.imported_namespaces);
        let (all, format) = (counted(keys, "key"), self.format);
        let with = match namespaces.len() {
            0 => String::new(),
            count => format!(", with {} ({})", counted(count, "etcd namespace"), namespaces.join(", ")),
        };
        let mut json = json!({ "left_out": left_out, "format": format, "namespaces": namespaces });
        match &self.target {
            Target::Cluster(writer) => {
                // A key that comes again replaces only its earlier line.
                let overwritten = (writer.replaced() as usize).saturating_sub(self.tally.repeats()).min(keys);
                let new = keys - overwritten;
                (json["imported"], json["new"], json["overwritten"]) = (keys.into(), new.into(), overwritten.into());
                let text = || format!("imported {all}{with}: {new} new, {overwritten} overwritten");
                output::print(output, text, || json, || vec![keys.to_string()])
            }
            Target::Preview(_, shown) => {
                json["would_import"] = keys.into();
                let more = if keys > SHOWN_MAX { "\n  …" } else { "" };
                let text = || format!("would import {all} from {format}{with}{}{more}", shown.concat());
                output::print(output, text, || json, Vec::new)
            }
            Target::Nowhere => Ok(Exit::Done),
        }
    }
}
