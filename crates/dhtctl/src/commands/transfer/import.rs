//! `import`: writes the keys of an export.

use crate::commands::transfer::key_lines::{KeyLine, LINE_BYTES_MAX};
use crate::commands::transfer::key_writer::KeyWriter;
use crate::connection::global_flags::{ClusterFlags, GlobalFlags};
use crate::terminal::output::{self, counted};
use crate::terminal::progress::Progress;
use clap::Args;
use client::Client;
use daemon::{Exit, Failure};
use serde_json::json;
use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::PathBuf;
use tokio::sync::mpsc;
use types::Condition;

/// Lines that are read ahead.
const LINES_WAITING_MAX: usize = 64;

#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Each line is written like a setr, so existing keys get the new values. ttl_ms counts from now. Keys that depend on a \
    lease are left out, because leases belong to their cluster.\n\n\
    If an import fails, it says with which --from-line it continues. To repeat lines is harmless."
)]
pub(crate) struct ImportFlags {
    /// The file with the lines; without it, they come from standard input.
    file: Option<PathBuf>,
    /// Begin with this line, to continue an import.
    #[arg(long, value_name = "N", default_value_t = 1, hide_default_value = true)]
    from_line: u64,
    #[command(flatten)]
    cluster: ClusterFlags,
}

pub(crate) async fn run(globals: &GlobalFlags, flags: ImportFlags) -> Result<Exit, Failure> {
    let ImportFlags { file, from_line, cluster } = flags;
    let file = file.filter(|file| file.as_os_str() != "-");
    let client = globals.connect(&cluster).await?;
    let (source, progress): (Box<dyn Read + Send>, _) = match &file {
        None => (Box::new(std::io::stdin()), Progress::of_keys()),
        Some(path) => {
            let cannot = |error| Failure::usage(format!("can't read {}: {error}", path.display()));
            let file = File::open(path).map_err(cannot)?;
            let length = file.metadata().map_err(cannot)?.len();
            (Box::new(file), Progress::of_bytes(length))
        }
    };
    let mut import = Import { client, stored: 0, of_leases: 0 };
    import.read(source, from_line, |bytes| progress.add(if file.is_some() { bytes as u64 } else { 1 })).await?;
    drop(progress);
    let Import { stored, of_leases, .. } = import;
    if of_leases > 0 {
        let keys = counted(of_leases as usize, "key");
        output::note(&format!("left out {keys} that depended on leases of the old cluster"));
    }
    output::print(
        globals.output,
        || format!("imported {}", counted(stored as usize, "key")),
        || json!({ "imported": stored, "left_out": of_leases }),
        || vec![stored.to_string()],
    )
}

struct Import {
    client: Client,
    stored: u64,
    of_leases: u64,
}

impl Import {
    async fn read(
        &mut self,
        source: Box<dyn Read + Send>,
        from_line: u64,
        on_line: impl Fn(usize),
    ) -> Result<(), Failure> {
        let mut lines = read_lines(source);
        let mut writer = KeyWriter::new(self.client.clone(), Condition::None);
        let all = async {
            for number in 1.. {
                let Some(line) = writer.continue_until(lines.recv()).await? else { break };
                let wrong = |why: String| Failure::usage(format!("line {number}: {why}"));
                let line = line.map_err(|error| wrong(error.to_string()))?;
                on_line(line.len());
                if number < from_line || line.trim_ascii().is_empty() {
                    continue;
                }
                let line = KeyLine::parse(&line).map_err(wrong)?;
                if line.value.is_none() {
                    return Err(wrong("it has no value; add one, or remove the line".to_owned()));
                }
                if line.lease().is_some() {
                    self.of_leases += 1;
                    continue;
                }
                writer.write(number, line).await?;
            }
            writer.finish().await
        };
        let outcome: Result<(), Failure> = tokio::select! {
            outcome = all => outcome,
            Ok(_) = daemon::shutdown::requested(false) => Err(Failure::new(Exit::Unknown, "the import was interrupted")),
        };
        self.stored = writer.written();
        outcome.map_err(|Failure { exit, message }| {
            let next = writer.through().max(from_line.saturating_sub(1)) + 1;
            Failure::new(exit, format!("{message}; continue with --from-line {next}"))
        })
    }
}

/// Reads lines on a thread of its own, because standard input may block.
fn read_lines(source: Box<dyn Read + Send>) -> mpsc::Receiver<std::io::Result<Vec<u8>>> {
    let (read, lines) = mpsc::channel(LINES_WAITING_MAX);
    std::thread::spawn(move || {
        let mut source = BufReader::with_capacity(256 << 10, source);
        loop {
            let mut line = Vec::new();
            let outcome = match (&mut source).take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut line) {
                Ok(0) => return,
                Ok(LINE_BYTES_MAX) if !line.ends_with(b"\n") => {
                    Err(std::io::Error::other("it is longer than any key and value"))
                }
                Ok(_) => Ok(line),
                Err(error) => Err(error),
            };
            let is_over = outcome.is_err();
            if read.blocking_send(outcome).is_err() || is_over {
                return;
            }
        }
    });
    lines
}
