//! `import`: brings keys from files and from other stores.
//!
//! A thread reads the [`source`] and hands what it finds to a sink. This module writes it. The source is read twice: the first pass
//! is a dry run. So a mistake, a doubt, or data that would stay behind stops the import before its first write. The user settles the
//! last two with [`choices`].

mod choices;
mod dotenv;
mod entry;
mod files;
mod input;
mod json;
mod namespaces;
mod redis_server;
mod repeats;
mod sink;
mod source;
mod table;
mod tally;

use super::targets::restore_failure;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, Format, counted};
use choices::Choices;
use clap::Args;
use client::Client;
use daemon::{Exit, Failure};
use etcd_front::Namespaces;
use namespaces::{NamespaceImport, Verdict};
use repeats::{Counts, Repeats};
use restore::key_lines::KeyLine;
use restore::{Existing, KeyWriter};
use serde_json::json;
use sink::{Found, Omission};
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
    lease are left out, because leases belong to their cluster.\n\n\
    The whole input is checked before the first write; a long pipe is kept in TMPDIR meanwhile. If something is in doubt, or data would \
    stay behind, nothing is written, and the error names the flag that settles it. If an import fails halfway, it says with which \
    --from-line it continues. To repeat lines is harmless.")]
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
    let choices = flags.source.choices;
    let source = Source::open(flags.source, globals.timeout)?;
    let for_namespaces = client.as_ref().filter(|_| flags.namespaces);
    let Some(client) = client.clone().filter(|_| !flags.dry_run) else {
        let mut pass = Pass::new(for_namespaces, Target::Preview(globals.output, Vec::new()), Tally::default());
        pass.run(&source, choices).await?;
        return pass.report(globals.output);
    };
    let mut tally = Tally::default();
    // A server's keys leave no doubts, so only losses could stop their import.
    if source.has_lines() || !choices.allow_incomplete {
        let checked = Pass::new(for_namespaces, Target::Nowhere, tally).run(&source, choices).await;
        checked.map_err(|Failure { exit, message }| Failure::new(exit, message + "; nothing was imported"))?;
        tally = Tally::without_remarks();
    }
    let writer = KeyWriter::new(client.into(), Existing::Overwrite);
    let mut pass = Pass::new(for_namespaces, Target::Cluster(writer), tally);
    pass.run(&source, choices).await.map_err(|Failure { exit, message }| {
        let advice = match pass.target.writer().filter(|writer| writer.written() > 0) {
            Some(_) if !source.has_lines() => "; some keys are imported, and it is safe to begin again".to_owned(),
            Some(writer) => format!("; afterwards, continue with --from-line {}", writer.through() + 1),
            None => String::new(),
        };
        Failure::new(exit, message + &advice)
    })?;
    pass.report(globals.output)
}

/// The error for keys with different values. Only their hashes are known, so this reads the source once more for the first one's name.
async fn conflict_failure(source: &Source, (earlier, later): (u64, u64), conflicts: usize) -> Failure {
    let mut reading = source.read();
    let mut first = "a key has different values or TTLs".to_owned();
    while let Some(found) = reading.found.recv().await {
        if let Found::Key { unit: Some(unit), number, line } = found
            && number == earlier
        {
            let key = output::text_bytes(&line.key);
            first = format!("{unit} {later}: the key `{key:.80}` has another value or TTL in {unit} {earlier}");
            break;
        }
    }
    let others = if conflicts > 1 { format!(", and {} more differ", conflicts - 1) } else { String::new() };
    Failure::usage(format!("{first}{others}; keep one of each, or give --last-wins"))
}

#[allow(clippy::needless_pass_by_value, reason = "for map_err")]
fn scratch_failure(error: std::io::Error) -> Failure {
    let directory = std::env::temp_dir();
    Failure::unavailable(format!("can't keep the hashes of the keys in {}: {error}; set TMPDIR", directory.display()))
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
    repeats: Repeats,
    /// Known at the end.
    counts: Counts,
}

impl Pass {
    fn new(for_namespaces: Option<&Client>, target: Target, tally: Tally) -> Pass {
        let namespaces = for_namespaces.map(|client| NamespaceImport::new(Namespaces::new(client.clone())));
        let (repeats, counts) = Default::default();
        Pass { target, namespaces, imported_namespaces: Vec::new(), format: "", tally, repeats, counts }
    }

    async fn run(&mut self, source: &Source, choices: Choices) -> Result<(), Failure> {
        tokio::select! {
            outcome = self.read_and_judge(source, choices) => outcome,
            Ok(_) = daemon::shutdown::requested(false) => Err(Failure::new(Exit::Unknown, "the import was interrupted")),
        }
    }

    async fn read_and_judge(&mut self, source: &Source, choices: Choices) -> Result<(), Failure> {
        self.take_all(source.read()).await?;
        self.imported_namespaces = self.namespaces.as_ref().map_or(Ok(Vec::new()), NamespaceImport::finish)?;
        self.counts = std::mem::take(&mut self.repeats).count().map_err(scratch_failure)?;
        // A scan of a server may return a key twice.
        if let Some(lines) = self.counts.first_conflict.filter(|_| source.has_lines() && !choices.last_wins) {
            return Err(conflict_failure(source, lines, self.counts.conflicts).await);
        }
        if let Some(losses) = self.tally.losses().filter(|_| !choices.allow_incomplete) {
            return Err(Failure::usage(format!(
                "this would leave out {losses}; to accept that, give --allow-incomplete"
            )));
        }
        self.tally.sum_up(self.counts.keys);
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
                Found::Key { number, line, .. } => {
                    self.take_key(number, line).await?;
                    progress.add(1);
                }
                Found::LeftOut(omission) => self.tally.leave_out(omission),
                Found::Gap(gap) => self.tally.note_gap(gap),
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

    async fn take_key(&mut self, number: u64, line: KeyLine) -> Result<(), Failure> {
        let verdict = match &mut self.namespaces {
            _ if !types::namespaces::contains(&line.key) => Verdict::Write,
            Some(namespaces) => namespaces.take(&line, self.target.writer()).await?,
            None => Verdict::LeaveOut(Omission::Loss(
                "of etcd namespaces; --namespaces brings in those that don't exist".to_owned(),
            )),
        };
        if let Verdict::LeaveOut(omission) = verdict {
            self.tally.leave_out(omission);
            return Ok(());
        }
        self.repeats.add(number, &line).map_err(scratch_failure)?;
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
        let (keys, left_out, namespaces) = (self.counts.keys, self.tally.left_out(), &self.imported_namespaces);
        let (all, format) = (counted(keys, "key"), self.format);
        let with = match namespaces.len() {
            0 => String::new(),
            count => format!(", with {} ({})", counted(count, "etcd namespace"), namespaces.join(", ")),
        };
        let mut json = json!({ "left_out": left_out, "format": format, "namespaces": namespaces });
        match &self.target {
            Target::Cluster(writer) => {
                // A key that comes again replaces only its earlier line.
                let overwritten = (writer.replaced() as usize).saturating_sub(self.counts.repeats).min(keys);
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
