//! What an import reads: a file, a pipe or a Redis.

use super::choices::Choices;
use super::input::Input;
use super::sink::{Found, Sink};
use super::table::{self, Columns};
use super::{dotenv, files, redis_server};
use crate::terminal::progress::Progress;
use clap::Args;
use daemon::Failure;
use daemon::input::Encoding;
use parking_lot::Mutex;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// Keys that are read ahead.
const WAITING_MAX: usize = 64;

#[derive(Clone, Debug, Args)]
pub(super) struct SourceFlags {
    /// The file with the keys; without it, they come from standard input.
    file: Option<PathBuf>,
    /// Copy the strings and hashes of a running Redis: redis://[USER:PASSWORD@]HOST:PORT[/DATABASE]. They keep the number of their
    /// database. The variable REDISCLI_AUTH can have the password.
    #[arg(long, value_name = "URL", conflicts_with_all = ["file", "from_line", "encoding", "no_header"])]
    from: Option<String>,
    /// Begin with this line, or with this entry of a JSON array, to continue an import.
    #[arg(long, value_name = "N", default_value_t = 1, hide_default_value = true)]
    from_line: u64,
    /// The encoding of a file that is not UTF-8 and has no byte order mark, such as windows-1252.
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    encoding: Option<&'static Encoding>,
    /// The table has no header: each row is a key and its value.
    #[arg(long)]
    no_header: bool,
    #[command(flatten)]
    columns: Columns,
    /// The input is a .env file. That is needed only if it could also be a table, and its name doesn't tell.
    #[arg(long, conflicts_with_all = ["from", "no_header"])]
    dotenv: bool,
    #[command(flatten)]
    pub(super) choices: Choices,
}

fn encoding(name: &str) -> Result<&'static Encoding, &'static str> {
    Encoding::for_label(name.as_bytes()).ok_or("unknown encoding; examples are windows-1252, macintosh and shift_jis")
}

pub(super) struct Source {
    kind: Kind,
    first_number: u64,
    choices: Choices,
}

enum Kind {
    Redis {
        url: String,
        timeout: Duration,
    },
    /// A pipe has no `size_bytes`. The thread of a reading locks the `input`.
    File {
        input: Arc<Mutex<Input>>,
        size_bytes: Option<u64>,
        hints: files::Hints,
    },
}

/// A source that is being read.
pub(super) struct Reading {
    pub(super) found: mpsc::Receiver<Found>,
    /// Counts keys.
    pub(super) progress: Progress,
}

impl Source {
    pub(super) fn open(flags: SourceFlags, timeout: Duration) -> Result<Source, Failure> {
        let SourceFlags { file, from, from_line, encoding, no_header, columns, dotenv, choices } = flags;
        if let Some(url) = from {
            return Ok(Source { kind: Kind::Redis { url, timeout }, first_number: 0, choices });
        }
        let path = file.unwrap_or_else(|| "-".into());
        let (is_dotenv, is_table) = (dotenv || dotenv::is_named(&path), table::is_named(&path));
        let hints = files::Hints { encoding, no_header, columns, is_dotenv, is_table };
        let open = || {
            let is_standard_input = path.as_os_str() == "-";
            let file =
                if is_standard_input { io::stdin().as_fd().try_clone_to_owned()?.into() } else { File::open(&path)? };
            Input::new(file)
        };
        let (input, size_bytes) =
            open().map_err(|error| Failure::usage(format!("can't read {}: {error}", path.display())))?;
        let kind = Kind::File { input: Arc::new(Mutex::new(input)), size_bytes, hints };
        Ok(Source { kind, first_number: from_line, choices })
    }

    pub(super) fn has_lines(&self) -> bool {
        matches!(self.kind, Kind::File { .. })
    }

    /// Reads from the beginning, on a thread of its own, because the sources block.
    pub(super) fn read(&self) -> Reading {
        let (sender, found) = mpsc::channel(WAITING_MAX);
        let sink = Sink::new(sender, self.first_number, self.choices);
        match &self.kind {
            Kind::Redis { url, timeout } => {
                let (url, timeout) = (url.clone(), *timeout);
                std::thread::spawn(move || sink.end(redis_server::read(&url, timeout, &sink)));
                Reading { found, progress: Progress::of_keys() }
            }
            Kind::File { input, size_bytes, hints } => {
                let (of_bytes, progress) = match size_bytes {
                    Some(size_bytes) => (Progress::of_bytes(*size_bytes), Progress::hidden()),
                    None => (Progress::hidden(), Progress::of_keys()),
                };
                let (input, hints) = (input.clone(), hints.clone());
                std::thread::spawn(move || {
                    let mut input = input.lock();
                    let rewound = input.rewind().map_err(files::unreadable);
                    let outcome = rewound.and_then(|()| files::read(of_bytes.reading(&mut *input), &hints, &sink));
                    sink.end(outcome.map_err(Failure::usage));
                });
                Reading { found, progress }
            }
        }
    }
}
